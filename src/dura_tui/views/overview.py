"""Overview: what is wrong and what helps; as far as there is room, how much is done, what changed, who works."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from rich.text import Text
from textual.app import ComposeResult
from textual.containers import Horizontal, Vertical
from textual.widget import Widget

from dura.presentation import summary
from dura.presentation.cells import FAINT, GLYPHS, STYLES, Cell, cell
from dura.presentation.changes import Change, changes
from dura.presentation.lists.queues import NAMES, NameTotal
from dura.presentation.lists.workers import WORKERS
from dura.presentation.printing import to_text
from dura.presentation.problems.headline import headline_parts
from dura.presentation.problems.problem import Problem, Severity
from dura.presentation.problems.verdict import alarms, problems
from dura.presentation.table import CellContext, Column
from dura.presentation.text import ago, at_least, compact
from dura.records import Snapshot, Want, WorkerRow
from dura.records.requests import Period
from dura.states import State
from dura.text.display import number, plural, printable
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.requests import Target
from dura_tui.reading.preload import OVERVIEW
from dura_tui.running_app import dura_app
from dura_tui.views.overview_layout import Contents, Layout, lay_out
from dura_tui.views.remedies import Remedy, remedy_lines, remedy_of
from dura_tui.views.view import Hint, View, show_records
from dura_tui.widgets.bars import Line
from dura_tui.widgets.chart import PERIODS, Chart
from dura_tui.widgets.live_table import LiveTable, Row

_PROBLEM_COLUMNS: Final = (Column("NEEDS ATTENTION", fills=True),)
_CHANGE_COLUMNS: Final = (Column("AGO", 4, right=True), Column("CHANGED IN THE LAST TEN MINUTES", fills=True))

_SIGNS: Final = {
    Severity.CRITICAL: ("■ ", "bold red"),
    Severity.WARNING: ("▲ ", "yellow"),
    Severity.NOTICE: ("· ", FAINT),
}
"""They differ in shape, for terminals without colours."""

_PROBLEM_MARGINS: Final = 5
"""Cells of a problem's row that its text does not get: the padding, the sign and the scroll bar."""

_MOST_WELL_LINES: Final = 3


class OverviewView(View):
    """The first thing to look at."""

    ABOUT = (
        "What is wrong, the worst first: ■ critical, ▲ a warning, · a notice. Below the problems is what helps "
        "against the one under the cursor, with the keys that do it.",
        "As far as there is room: tasks by state, how many were completed and how many attempts failed, tasks by "
        "queue and name, what changed in the last ten minutes, how long tasks waited and ran (median and 95th "
        "percentile), and the workers.",
        "enter  the task or list behind a problem or a change, or the history of a name",
        "tab  the next table, also one that has no room",
        "{other-way}  numbers of ten minutes, an hour or a day",
    )

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self.period: Period = "10m"
        """How far back numbers go."""
        names = ("well", "more", "remedy", "totals", "words", "ready", "file")
        self._lines = {name: Line(id=name) for name in names}
        self._chart = Chart()
        self.problem_table = LiveTable[Problem](_PROBLEM_COLUMNS, empty="", id="problems")
        self.name_table = LiveTable[NameTotal](NAMES.columns, empty=NAMES.empty, id="names")
        self.change_table = LiveTable[Change](
            _CHANGE_COLUMNS,
            empty="Nobody acted, no worker came or went, and no new error appeared.",
            id="changes",
        )
        self.worker_table = LiveTable[WorkerRow](WORKERS.columns, empty=WORKERS.empty, id="workers")
        self._tables, self._right = Horizontal(id="tables"), Vertical(id="right")
        self._problems: list[Problem] = []
        self._remedies: dict[str, Remedy] = {}
        """By the keys of the problems. One that has left the list has none."""
        self._layout_now: Layout | None = None
        self._was_drawn = False

    def compose(self) -> ComposeResult:
        yield self._lines["well"]
        yield self.problem_table
        yield self._lines["more"]
        yield self._lines["remedy"]
        yield self._lines["totals"]
        yield self._lines["words"]
        yield self._chart
        yield self._lines["ready"]
        yield self._lines["file"]
        with self._tables:
            yield self.name_table
            with self._right:
                yield self.change_table
                yield self.worker_table

    def want(self) -> Want:
        return replace(OVERVIEW, period=self.period)

    def enter(self) -> None:
        (self.problem_table if self.problem_table.keys else self.name_table).focus()

    # --- drawing -----------------------------------------------------------------------------------------------------

    def draw(self, now: datetime) -> None:
        snapshot = self.snapshot
        if snapshot is None or not self.size.width:
            return  # Drawn after the first layout, which gives it a width.
        self._draw_verdict(snapshot, now)
        totals, words = _totals(snapshot, self.size.width)
        self._lines["totals"].put(totals)
        self._lines["words"].put(words)
        self._chart.put(snapshot.throughput, self.period)
        self._lines["ready"].put(to_text(((" ready       ", FAINT), *summary.ready(snapshot, now))))
        label = " server      " if snapshot.file.server else " file        "
        self._lines["file"].put(to_text(((label, FAINT), *summary.file(snapshot))))
        context = CellContext(snapshot, now)
        show_records(self.name_table, NAMES, NAMES.records(snapshot), context)
        show_records(self.worker_table, WORKERS, snapshot.workers, context)
        self.change_table.show_rows(
            [
                Row(f"{change.at}{change.text}", (cell(ago(change.at, now), FAINT), change.text), change)
                for change in changes(snapshot, now)
            ],
            now,
        )
        self.change_table.can_focus = bool(self.change_table.keys) or self.change_table.has_focus
        self._arrange()

    def _draw_verdict(self, snapshot: Snapshot, now: datetime) -> None:
        """The problems, or the line that there are none."""
        table = self.problem_table
        self._problems = found = problems(snapshot, now)
        can_act = dura_app(self).operator.why_read_only is None
        self._remedies = {each.key: remedy_of(each, snapshot) for each in found if can_act}
        if not table.has_focus:
            table.came_back()  # No key can be meant for a row that has left.
        table.show_rows([Row(each.key, ((_SIGNS[each.severity], *each.text),), each) for each in found], now)
        table.show_heading(_heading(found))
        table.display = bool(table.keys)
        well = self._lines["well"]
        well.display = not alarms(found)
        if well.display:
            well.put(self._headline(snapshot, now))
        if table.has_focus and not table.keys:
            self.name_table.focus()
        elif table.keys and not self._was_drawn and self.screen.focused is self.name_table:
            # The worst problem is what enter opens first. Later the cursor stays where it is.
            self.screen.set_focus(table)
        self._was_drawn = True

    def _headline(self, snapshot: Snapshot, now: datetime) -> Text:
        """The headline in as many lines as it needs, so that no figure is parted from its words."""
        room, lines = max(self.size.width - 2, 10), list[Text]()
        for part in (Text.assemble(*each) for each in headline_parts(snapshot, now)):
            if lines and lines[-1].cell_len + 2 + part.cell_len <= room:
                lines[-1] += Text("  ") + part
            else:
                lines += (Text("  " if lines else "") + part).wrap(self.app.console, room)
        return Text("\n").join(Text(" ") + line for line in lines[:_MOST_WELL_LINES])

    def _arrange(self) -> None:
        """Give each part its lines, and show the remedy of the problem under the cursor."""
        if self.snapshot is None or not (self._was_drawn and self.size.width):
            return
        remedies = {
            each.key: self._remedy_lines(each, self._remedies.get(each.key, Remedy()))
            for each in self._problems
        }
        contents = Contents(
            problems=self.problem_table.row_count,
            remedy=max(map(len, remedies.values()), default=0),
            names=self.name_table.row_count,
            changes=self.change_table.row_count,
            workers=self.worker_table.row_count,
        )
        well, file, focused = self._lines["well"], self._lines["file"], self.screen.focused
        wide, tall = self.screen.has_class("-wide"), self.screen.has_class("-tall")
        # The line of an older store's file says why nothing can be done, so it is never left out.
        is_old = self.snapshot.file.origin != "dura"
        room = self.size.height - (well.text.count("\n") + 1 if well.display else 0) - (is_old and not tall)
        layout = lay_out(room, contents, wide=wide, tall=tall, focused=(focused and focused.id) or "")
        if layout != self._layout_now:
            self._layout_now = layout
            self._apply(layout, wide=wide)
        file.display = is_old or bool(layout.facts)
        shown = remedies.get(self.problem_table.key or "", [])
        if focused is not self.problem_table and shown and (problem := self.problem_table.record):
            shown = self._remedy_lines(problem, Remedy())  # Its keys would not work now.
        self._lines["remedy"].put(Text("\n").join([*shown, *[Text()] * layout.remedy][: layout.remedy]))
        self._lines["more"].put(to_text(_counted(self._problems, layout.problems - 1)))

    def _remedy_lines(self, problem: Problem, remedy: Remedy) -> list[Text]:
        keymap, width = dura_app(self).keymap, self.size.width
        return remedy_lines(
            problem, remedy, keymap, self.app.console, width=width, cut_at=width - _PROBLEM_MARGINS
        )

    def _apply(self, layout: Layout, *, wide: bool) -> None:
        shown: dict[Widget, int] = {
            self._lines["more"]: layout.more,
            self._lines["remedy"]: layout.remedy,
            self._lines["totals"]: layout.totals,
            self._lines["words"]: layout.totals,
            self._lines["ready"]: layout.facts,
            self._chart: layout.chart,
            self.worker_table: layout.workers,
        }
        for part, lines in shown.items():
            part.display = bool(lines)
        self._lines["totals"].styles.margin = (layout.gap, 0, 0, 0)
        self._chart.styles.margin = (
            (1, 0) if layout.chart > 1 else (0 if layout.totals else layout.gap, 0, 0, 0)
        )
        self._tables.styles.margin = (layout.table_gap, 0, 0, 0)
        is_beside = wide and layout.names and layout.changes
        below_names = int(bool(layout.names and layout.changes and not wide))
        self._right.styles.margin = (below_names, 0, 0, 2 if is_beside else 0)
        self.worker_table.styles.margin = (1, 0, 0, 0)
        # A table without lines is still displayed, so that Tab leads to it.
        self.problem_table.styles.height = layout.problems
        self.name_table.styles.height = layout.names
        self.change_table.styles.height = layout.changes
        self.worker_table.styles.height = layout.workers
        self._chart.styles.height = layout.chart

    def on_descendant_focus(self) -> None:
        """Make room for the table that has the keys now."""
        if self._was_drawn:
            self._arrange()
            self.post_message(View.CursorMoved())

    def cursor_moved(self, table: LiveTable[Any]) -> None:
        if table is self.problem_table:
            self._arrange()

    def on_resize(self) -> None:
        """Share the new room."""
        self.draw_again()

    # --- the operator ------------------------------------------------------------------------------------------------

    @property
    def _remedy(self) -> Remedy:
        """That of the problem under the cursor."""
        key = self.problem_table.key if self.problem_table.has_focus else None
        return self._remedies.get(key or "", Remedy())

    def target_for(self, action: str) -> Target | None:
        """Only a remedy acts on the problem. Other actions, such as emitting an event, begin without a target."""
        return self._remedy.target if action in self._remedy.actions else None

    def hints(self) -> list[Hint]:
        opens = [("enter", "history" if self.name_table.has_focus else "open", "screen.open")]
        helping = [ACTIONS[name] for name in self._remedy.actions if self._remedy.target is not None]
        return [
            *([] if self.worker_table.has_focus else opens),
            *((each.hotkey, each.label, f"screen.act('{each.name}')") for each in helping),
            *([("tab", following, "screen.focus_next")] if (following := self._next_table()) else []),
            (":", "find task", "screen.jump"),
            ("t", PERIODS[_next(self.period)], "screen.other_way"),
        ]

    def _next_table(self) -> str:
        """The name of the table that Tab leads to; empty if there is only one."""
        tables = (self.problem_table, self.name_table, self.change_table, self.worker_table)
        reached = [table for table in tables if table.display and table.can_focus]
        place = next((place for place, table in enumerate(reached) if table.has_focus), -1)
        return (reached[(place + 1) % len(reached)].id or "") if len(reached) > 1 else ""

    def toggle(self) -> bool:
        self.period = _next(self.period)
        self.post_message(View.WantChanged())
        return True

    def describe(self) -> str:
        if self.worker_table.has_focus:
            worker = self.worker_table.record
            return printable(f"worker {worker.worker_id}") if worker else ""
        if self.problem_table.has_focus:
            problem = self.problem_table.record
            return printable(f"task {problem.task_id}") if problem and problem.task_id else ""
        total = self.name_table.record
        if total is None or not self.name_table.has_focus:
            return ""
        ended = sum(total.by_state.values()) - total.live
        return printable(f"queue {total.queue}  {total.name}: {total.live:,} live, {ended:,} ended")

    def open(self) -> None:
        """From a problem to the task that causes it or, as from a change, to the list that shows more; from a name to its history."""
        if self.problem_table.has_focus and (problem := self.problem_table.record) and problem.task_id:
            self.post_message(View.OpenTask(problem.task_id))
            return
        for table in (self.problem_table, self.change_table):
            if table.has_focus and (record := table.record) is not None:
                self.post_message(View.ShowList(record.view, record.filter))
        if self.name_table.has_focus and self.name_table.record:
            total = self.name_table.record
            self.post_message(View.OpenHistory(total.name, total.queue))


def _heading(found: list[Problem]) -> Cell:
    """For example `NEEDS ATTENTION   ■ 1 critical   ▲ 2 warnings`, which also explains the signs."""
    pieces = [("NEEDS ATTENTION" if alarms(found) or not found else "WORTH KNOWING", "")]
    for severity, (sign, style) in _SIGNS.items():
        if count := sum(each.severity is severity for each in found):
            many = f"{number(count)} critical" if severity is Severity.CRITICAL else plural(count, severity)
            pieces.append((f"   {sign}{many}", style))
    return tuple(pieces)


def _counted(found: list[Problem], shown: int) -> Cell:
    """For example `3 more below, 1 of them critical`."""
    critical = sum(each.severity is Severity.CRITICAL for each in found[shown:])
    of_them = f", {critical} of them critical" if critical else ""
    style = "bold red" if critical else "yellow" if alarms(found[shown:]) else FAINT
    return cell(f" ↓ {len(found) - shown} more of {len(found)}{of_them}", style)


def _next(period: Period) -> Period:
    periods = tuple(PERIODS)
    return periods[(periods.index(period) + 1) % len(periods)]


def _totals(snapshot: Snapshot, width: int) -> tuple[Text, Text]:
    """The tasks by state: a line of numbers over a line of glyphs and words."""
    totals, words = Text(no_wrap=True, end=""), Text(no_wrap=True, end="")
    room = max(min(width, 96) // len(State), 6)
    counts = snapshot.totals()
    for state in State:
        count = counts.get(state, 0)
        value = number(count) if len(number(count)) < room - 1 else compact(count)
        value = at_least(value, not snapshot.counts_exact)
        style = STYLES[state] if count else FAINT
        totals.append(value.rjust(room - 1) + " ", f"bold {style}" if count else style)
        words.append(f"{GLYPHS[state]} {state}"[: room - 1].rjust(room - 1) + " ", style)
    return totals, words
