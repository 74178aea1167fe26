"""From any part of a task's id, key or name to the task, while it is typed or pasted."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import ClassVar, Final

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.presentation.cells import plain
from dura.presentation.lists.tasks import state_cell, task_cell
from dura.presentation.parameters import Differences
from dura.presentation.printing import to_text
from dura.records import Snapshot, TaskRow, Want
from dura.text.display import short_id
from dura_tui import format as fmt
from dura_tui.dialogs.dialog import Dialog, Paragraph
from dura_tui.widgets.entry import Entry

_MOST: Final = 20
_LONGEST: Final = 200
_ROOM: Final = 18
"""A task that needs more characters for its name, key and parameters gets the short form of its id."""


class JumpDialog(Dialog[str]):
    """Returns the id of the task that was found."""

    heading = "Find a task"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("down,ctrl+n", "move(1)", show=False),
        Binding("up,ctrl+p", "move(-1)", show=False, priority=True),
    ]

    def __init__(self) -> None:
        super().__init__()
        self._entry = Entry(
            placeholder="any part of its key, id or name, or the whole id of its run", id="jump", compact=True
        )
        self._list = OptionList(id="found", compact=True, markup=False)
        self._foot = Paragraph(classes="foot")
        self._part = ""
        """What was typed."""
        self._found: tuple[TaskRow, ...] | None = None
        """The tasks that have it in their key, id or name; None while they are searched."""
        self._differences = Differences()
        self._opens = False
        """Whether Enter was pressed before they were found."""

    def body(self) -> ComposeResult:
        yield self._entry
        yield self._list
        yield self._foot

    def on_mount(self) -> None:
        self._list.display = False
        self._list.can_focus = False
        self._entry.focus()
        self._draw_foot()

    def wants(self, want: Want) -> Want:
        return replace(want, find=self._part, found=_MOST + 1) if self._part else want

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        """List the tasks; the cursor stays on its task."""
        if not self._part:
            return
        self._found = snapshot.found
        chosen, ids = self._chosen(), [task.task_id for task in self._found[:_MOST]]
        self._list.clear_options()
        self._differences.compare(self._found)
        self._list.add_options(
            [Option(_line(task, self._differences, now), id=task.task_id) for task in self._found[:_MOST]]
        )
        self._list.display = bool(ids)
        if ids:
            self._list.highlighted = ids.index(chosen) if chosen in ids else 0
        self._draw_foot(cut="found" in snapshot.truncated)
        if self._opens and len(ids) == 1:
            self.dismiss(ids[0])
        self._opens = False

    def _chosen(self) -> str | None:
        place = self._list.highlighted
        return None if place is None else self._list.get_option_at_index(place).id

    def _draw_foot(self, *, cut: bool = False) -> None:
        text = "enter opens it · ↓ ↑ choose · esc leaves"
        if self._part and self._found is None:
            text = "looking …"
        elif self._found is not None and not self._found:
            text = (
                "the search took too long: type more of it"
                if cut
                else "no task has this in its key, id or name"
            )
        elif self._found is not None and len(self._found) > _MOST:
            text = f"more than {_MOST}, the latest ids first: type more · {text}"
        elif cut:
            text = f"there may be more: the search took too long · {text}"
        self._foot.update(Text(text))

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        part = event.value.strip()[:_LONGEST]
        if part != self._part:
            self._part, self._found, self._opens = part, None, False
            self._differences = Differences()
            self._list.display = self._list.display and bool(part)
            self._draw_foot()
            self.post_message(self.WantChanged())

    @on(Input.Submitted)
    def _enter(self, event: Input.Submitted) -> None:
        """Open the highlighted task; during a search, open what is found if it is only one."""
        event.stop()
        if self._found is None:
            self._opens = bool(self._part)
        elif self._found:
            self.dismiss(self._chosen())

    @on(OptionList.OptionSelected)
    def _selected(self, event: OptionList.OptionSelected) -> None:
        event.stop()
        self.dismiss(event.option_id)

    def action_move(self, step: int) -> None:
        if self._found:
            count = min(len(self._found), _MOST)
            self._list.highlighted = ((self._list.highlighted or 0) + step) % count


def _line(task: TaskRow, differences: Differences, now: datetime) -> Text:
    pieces = task_cell(task, differences)
    (name, _), *rest = pieces
    task_id = task.task_id if len(plain(pieces)) <= _ROOM else short_id(task.task_id)
    line = to_text(
        (
            *state_cell(task),
            (f"  {name}", "bold"),
            *rest,
            (fmt.printable(f"  {task_id}  {fmt.ago(task.enqueued_at, now)}"), "bright_black"),
        )
    )
    line.no_wrap, line.overflow = True, "ellipsis"
    return line
