"""The finder, which searches actions, views, tasks and state keys while the user types."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import ClassVar, Final

from rich.cells import cell_len
from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.base.text.display import printable, short_id
from dura.monitor.format.cells import FAINT, plain
from dura.monitor.format.format_values import ago, json_line
from dura.monitor.format.print_tables import to_text
from dura.monitor.lists.tasks.tasks import state_cell
from dura.records import Snapshot, StateRow, TaskQuery, TaskRow, Want
from dura_tui.actions.task_label import cut_labels, task_label
from dura_tui.dialogs.commands import Command, Group
from dura_tui.dialogs.dialog import Dialog, Menu, Paragraph, put
from dura_tui.widgets.inputs import Entry

_QUIT: Final = ("q", "q!")
"""As in vi, these texts quit, whatever else matches them."""

_MAX_TASKS: Final = 8
_MAX_STATE_KEYS: Final = 10
_MAX_TEXT_CHARS: Final = 200

_MIN_LABEL_CELLS: Final = 12
_MIN_ABOUT_CELLS: Final = 18
_BESIDE_LABEL_CELLS: Final = _MIN_ABOUT_CELLS + len("▌  ✓      12345678")
"""The cells that a row keeps for its bar, its sign, its description and an id."""

type Found = Command | TaskRow | TaskQuery | StateRow
"""What the finder returns. A query stands for all tasks that match."""


@dataclass(frozen=True, slots=True)
class _Row:
    id: str
    group: Group
    found: Found
    label: Text
    about: str = ""
    end: tuple[str, str] = ("", "")
    """The key or the id at the right, with its style."""


class Finder(Dialog[Found]):
    """A line to type in, above the matches in their groups."""

    heading = "Find"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("down,ctrl+n", "move(1)", show=False),
        Binding("up,ctrl+p", "move(-1)", show=False, priority=True),
    ]

    def __init__(self, commands: Iterable[Command], subject: str) -> None:
        """`subject` names what the actions would be applied to, or is empty."""
        super().__init__()
        self.commands, self._subject = list(commands), subject
        self._entry = Entry(placeholder="an action, a view, a task or a state key", id="jump", compact=True)
        self._list, self._hint = Menu(id="found"), Paragraph(classes="hint")
        self._part = ""
        """The search text that the user typed."""
        self._rows: dict[str | None, _Row] = {}
        self._read: tuple[Snapshot, datetime] | None = None
        """The snapshot with the matches of the text, and its time; None while they are being read."""
        self._opens = False
        """Whether Enter was pressed during the search."""
        self._moved_to: str | None = None
        """The row to which the user has moved the cursor since the text last changed."""

    def body(self) -> ComposeResult:
        yield Horizontal(Paragraph(":", id="prompt"), self._entry, id="find-row")
        yield self._list
        yield self._hint

    def on_mount(self) -> None:
        self._list.can_focus = False
        self._entry.focus()
        self.box.show_keys("enter go", "↑↓ choose", "esc close")
        self.refit()

    def wants(self, want: Want) -> Want:
        if not self._part:
            return want
        keys = replace(want, namespace=None, state_like=self._part, state_keys=_MAX_STATE_KEYS)
        tasks = TaskQuery(text=self._part, limit=_MAX_TASKS + 1)
        return replace(keys, find=self._part, found=_MAX_TASKS + 1, tasks=tasks)

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        """Add the tasks and the state keys that match. An early Enter opens the match, unless there are several."""
        if self._part:
            self._read = snapshot, now
            self.refit()
            if self._opens and len(likely := self._likely()) == 1:
                self.dismiss(likely[0].found)
            self._opens = False

    def refit(self) -> None:
        """List the matches. The cursor stays on the row to which the user has moved it."""
        rows = [*self._command_rows(), *(self._stored_rows(*self._read) if self._read else ())]
        self._rows = {row.id: row for row in rows}
        width = max([_MIN_LABEL_CELLS, *(row.label.cell_len for row in rows)])
        options: list[Option] = []
        for group in Group:
            if members := [row for row in rows if row.group is group]:
                heading = Text.assemble("\n" if options else "", (group.value, FAINT))
                if group is Group.ACTIONS and self._subject:
                    heading.append(" on ", FAINT).append(self._subject, "cyan")
                options.append(Option(heading, disabled=True))
                options += (Option(self._line(row, width), id=row.id) for row in members)
        self._list.set_options(options)
        if rows:
            chosen = self._rows.get(self._moved_to) or self._likely()[0]
            self._list.highlighted = self._list.get_option_index(chosen.id)
        put(self._hint, Text(self._what_is_missing()))

    def _command_rows(self) -> list[_Row]:
        text = self._part.lower()
        matching = [
            each for each in self.commands if (each.distance(text) is not None if text else each.is_suggested)
        ]
        names = self.fit_names([each.name for each in matching], beside=_BESIDE_LABEL_CELLS)
        return [
            _Row(
                f"\0{each.does}",
                each.group,
                each,
                Text(names[each.name]),
                each.about,
                (each.key, "bold blue"),
            )
            for each in matching
        ]

    def _stored_rows(self, snapshot: Snapshot, now: datetime) -> list[_Row]:
        """Return the tasks found by id, key or name, then those that a filter finds, and the state keys."""
        filtered = snapshot.tasks.tasks if snapshot.tasks else ()
        matching = list({task.task_id: task for task in (*snapshot.found, *filtered)}.values())
        most = _MAX_TASKS // 2 if snapshot.state else _MAX_TASKS  # The keys must be in sight too.
        rows = self._task_rows(matching[:most], now) if matching else []
        if len(matching) > most or "tasks" in snapshot.truncated:
            label = Text.assemble(("→ all matches", FAINT))
            rows.append(_Row("\0all", Group.TASKS, TaskQuery(text=self._part), label, "in Tasks"))
        paths = [printable(f"{row.namespace} / {row.key}") for row in snapshot.state]
        shown = self.fit_names(paths, beside=_MIN_ABOUT_CELLS)
        for row, path in zip(snapshot.state, paths, strict=True):
            name = f"\0{row.namespace}\0{row.key}"
            rows.append(_Row(name, Group.STATE, row, Text(shown[path]), json_line(row.value)))
        return rows

    def _task_rows(self, tasks: Sequence[TaskRow], now: datetime) -> list[_Row]:
        labels = [task_label(task) for task in tasks]
        needed = max(cell_len(str(label)) for label in labels) + _BESIDE_LABEL_CELLS
        rows = []
        for task, label in zip(
            tasks, cut_labels(labels, self.make_room(needed) - _BESIDE_LABEL_CELLS), strict=True
        ):
            state, (name, space, detail) = state_cell(task), label.partition(" ")
            line = Text.assemble(to_text(state)[:2], name + space, (detail, "cyan"))
            about = f"{plain(state)[2:]}, {ago(task.enqueued_at, now)} old"
            rows.append(_Row(task.task_id, Group.TASKS, task, line, about, (short_id(task.task_id), FAINT)))
        return rows

    def _line(self, row: _Row, label_cells: int) -> Text:
        label = row.label.copy()
        if self._part and not isinstance(row.found, TaskQuery):
            label.highlight_regex(f"(?i){re.escape(self._part)}", "bold yellow")
        label.truncate(label_cells + len("  "), pad=True)
        line = Text.assemble("  ", label, (row.about, FAINT))
        line.truncate(self.make_room() - len("▌  ") - cell_len(row.end[0]), overflow="ellipsis", pad=True)
        return Text.assemble(line, "  ", row.end)

    def _likely(self) -> list[_Row]:
        """Return the rows that the text most likely means: an action or a view, or else tasks, keys or the rest."""
        text, rows = self._part.lower(), list(self._rows.values())
        if text in _QUIT:
            return [self._rows["\0quit"]]
        commands = sorted(
            (
                (row.found.distance(text) or 0, place)
                for place, row in enumerate(rows)
                if isinstance(row.found, Command)
            )
        )
        ranked = [rows[place] for _, place in commands]
        near = [row for row in ranked if row.group in (Group.ACTIONS, Group.VIEWS)]
        named = [row for row in rows if self._read and row.found in self._read[0].found]
        stored = [row for row in rows if row.group in (Group.TASKS, Group.STATE)]
        return near[:1] or named or stored or ranked[:1]

    def _what_is_missing(self) -> str:
        if self._read is None:
            return "looking …" if self._part else ""
        snapshot, _ = self._read
        if {"found", "state"}.intersection(snapshot.truncated):
            return "The search timed out and may have missed matches. Keep typing."
        if len(snapshot.state) == _MAX_STATE_KEYS:
            return "There might be more state keys. Keep typing to narrow the search."
        return "" if self._rows else "No action, view, task or state key matches."

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        part = event.value.strip()[:_MAX_TEXT_CHARS]
        if part != self._part:
            self._part, self._read, self._opens, self._moved_to = part, None, False, None
            self.refit()
            self.post_message(self.WantChanged())

    @on(Input.Submitted)
    def _enter(self, event: Input.Submitted) -> None:
        """Open the row under the cursor. If the search may still find a likelier one, wait for its result."""
        event.stop()
        option = self._list.highlighted_option
        row = self._rows[option.id] if option else None
        is_final = self._read or self._moved_to or self._part.lower() in _QUIT
        if row is not None and (is_final or row.group in (Group.ACTIONS, Group.VIEWS)):
            self.dismiss(row.found)
        else:
            self._opens = self._read is None

    @on(OptionList.OptionSelected)
    def _selected(self, event: OptionList.OptionSelected) -> None:
        event.stop()
        if row := self._rows.get(event.option_id):
            self.dismiss(row.found)

    def action_move(self, step: int) -> None:
        self._list.action_cursor_down() if step > 0 else self._list.action_cursor_up()
        if (option := self._list.highlighted_option) is not None:
            self._moved_to = option.id
            if self._list.highlighted == 1:
                self._list.scroll_home(animate=False)  # Show the first heading too.
