"""Overview: what is wrong, how much is done, what changed lately, who works."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import Final

from rich.text import Text
from textual.app import ComposeResult
from textual.containers import Horizontal, Vertical

from dura.display import number, printable
from dura.presentation import summary
from dura.presentation.cells import FAINT, GLYPHS, STYLES, Cell, cell, plain
from dura.presentation.changes import Change, changes
from dura.presentation.lists.queues import NAMES, NameTotal
from dura.presentation.lists.workers import WORKERS
from dura.presentation.printing import to_text
from dura.presentation.problem import Problem, Severity
from dura.presentation.table import CellContext, Column
from dura.presentation.text import ago, at_least, compact
from dura.presentation.verdict import alarms, all_is_well, problems
from dura.records import Snapshot, TaskQuery, Want, WorkerRow
from dura.records.requests import Period
from dura.states import State
from dura_tui.reading.preload import OVERVIEW
from dura_tui.views.view import Hint, View, show_records
from dura_tui.widgets.bars import Line
from dura_tui.widgets.chart import PERIODS, Chart
from dura_tui.widgets.live_table import LiveTable, Row

_PROBLEM_COLUMNS: Final = (Column("NEEDS ATTENTION"),)
_CHANGE_COLUMNS: Final = (Column("AGO", 4, right=True), Column("CHANGED IN THE LAST TEN MINUTES", fills=True))

_LINES_PER_PROBLEM: Final = 6
"""There is a line for a problem for each six lines of the screen."""

_OVERLAP: Final = 6
"""Characters of a cut line that the status line repeats."""


class OverviewView(View):
    """The first thing to look at."""

    ABOUT = (
        "What is wrong, the worst first. Then tasks by state, how many were completed and how many attempts "
        "failed, tasks by queue and name, and what changed in the last ten minutes. Larger screens also show "
        "how long tasks waited and ran (median and 95th percentile), and the workers.",
        "enter  the task or list behind a problem or a change, or the tasks of a name    tab  the next table",
        "{other-way}  numbers of ten minutes, an hour or a day",
    )

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self.period: Period = "10m"
        """How far back numbers go."""
        self._lines = {name: Line(id=name) for name in ("well", "more", "totals", "words", "ready", "file")}
        self._chart = Chart()
        self.problem_table = LiveTable[Problem](_PROBLEM_COLUMNS, empty="", id="problems")
        self.name_table = LiveTable[NameTotal](NAMES.columns, empty=NAMES.empty, id="names")
        self.change_table = LiveTable[Change](
            _CHANGE_COLUMNS,
            empty="Nobody acted, no worker came or went, and no new error appeared.",
            id="changes",
        )
        self.worker_table = LiveTable[WorkerRow](WORKERS.columns, empty=WORKERS.empty, id="workers")
        self._was_drawn = False

    def compose(self) -> ComposeResult:
        yield self._lines["well"]
        yield self.problem_table
        yield self._lines["more"]
        yield self._lines["totals"]
        yield self._lines["words"]
        yield self._chart
        yield self._lines["ready"]
        yield self._lines["file"]
        with Horizontal(id="tables"):
            yield self.name_table
            with Vertical(id="right"):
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
        self._lines["file"].set_class(snapshot.file.origin != "dura", "-old")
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

    def _draw_verdict(self, snapshot: Snapshot, now: datetime) -> None:
        """The problems, or the line that there are none."""
        found = problems(snapshot, now)
        had_focus = self.problem_table.has_focus
        self.problem_table.show_rows([Row(each.key, (each.text,), each) for each in found], now)
        # The row under the cursor stays for a moment, even if it was the last problem.
        rows = self.problem_table.row_count if had_focus else len(found)
        lines = min(rows, max(self.app.size.height // _LINES_PER_PROBLEM, 1))
        self._lines["more"].display = len(found) > lines
        self._lines["more"].put(to_text(_counted(found, lines)))
        self.problem_table.set_class(len(found) > lines, "-more")
        self.problem_table.styles.height = lines + 1
        self.problem_table.display = bool(lines)
        self._lines["well"].display = not alarms(found)
        self._lines["well"].set_class(bool(found), "-more")
        self._lines["well"].put(to_text((("", " "), *all_is_well(snapshot))))
        if had_focus and not lines:
            self.name_table.focus()
        elif lines and not self._was_drawn and self.name_table.has_focus:
            # The worst problem is what enter opens first. Later the cursor stays where it is.
            self.problem_table.focus()
        self._was_drawn = True

    def on_resize(self) -> None:
        """Draw the totals to the new width."""
        self.draw_again()

    # --- the operator ------------------------------------------------------------------------------------------------

    def hints(self) -> list[Hint]:
        opens = [] if self.worker_table.has_focus else [("enter", "open", "screen.open")]
        following = PERIODS[_next(self.period)]
        return [
            *opens,
            (":", "find task", "screen.jump"),
            ("tab", "next table", "screen.focus_next"),
            ("t", following, "screen.other_way"),
        ]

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
            return _rest_and_advice(problem, self.size.width - 2) if problem else ""
        total = self.name_table.record
        if total is None or not self.name_table.has_focus:
            return ""
        ended = sum(total.by_state.values()) - total.live
        return printable(f"queue {total.queue}  {total.name}: {total.live:,} live, {ended:,} ended")

    def open(self) -> None:
        """From a problem to the task that causes it or, as from a change, to the list that shows more; from a name to its tasks."""
        if self.problem_table.has_focus and (problem := self.problem_table.record) and problem.task_id:
            self.post_message(View.OpenTask(problem.task_id))
            return
        for table in (self.problem_table, self.change_table):
            if table.has_focus and (record := table.record) is not None:
                self.post_message(View.ShowList(record.view, record.filter))
        if self.name_table.has_focus and self.name_table.record:
            total = self.name_table.record
            self.post_message(View.ListTasks(TaskQuery(queue=total.queue, name=total.name)))


def _counted(found: list[Problem], shown: int) -> Cell:
    """For example `3 more below, 1 of them critical`."""
    critical = sum(each.severity is Severity.CRITICAL for each in found[shown:])
    of_them = f", {critical} of them critical" if critical else ""
    style = "bold red" if critical else "yellow" if alarms(found[shown:]) else FAINT
    return cell(f" ↓ {len(found) - shown} more of {len(found)}{of_them}", style)


def _rest_and_advice(problem: Problem, room: int) -> str:
    """What helps, after the end of a line that is too long for its table."""
    said, advice = plain(problem.text), f"→ {problem.advice}" if problem.advice else ""
    rest = f"…{said[room - _OVERLAP :]}" if len(said) > room else "" if advice else said
    return f"{rest}  {advice}".strip()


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
