"""The "Go to" dialog, which searches for a task, a view or a state key while the user types."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import ClassVar, Final

from rich.cells import cell_len
from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.base.text.display import printable, short_id
from dura.monitor.format.clipping import told_apart
from dura.monitor.format.format_values import ago, json_line
from dura.monitor.format.print_tables import to_text
from dura.monitor.format.task_labels import task_cell
from dura.monitor.lists.tasks.tasks import state_cell
from dura.records import Snapshot, StateRow, TaskQuery, TaskRow, Want
from dura_tui.dialogs.dialog import Dialog, Menu, Paragraph, put
from dura_tui.settings.bookmarks import Bookmark
from dura_tui.widgets.inputs import Entry
from dura_tui.widgets.title_and_footer import Tab

_MAX_TASKS: Final = 20
_MAX_TEXT_CHARS: Final = 200
_KIND_CELLS: Final = 11
"""The width of the column for a choice's kind or state."""

_GAP: Final = "  "

_MAX_STATE_KEYS: Final = 10

_QUIT: Final = "\0quit"
"""The id of the choice that quits the monitor. The ids of all choices except tasks begin with NUL."""


class JumpDialog(Dialog[str | Bookmark | StateRow]):
    """The "Go to" dialog. Its result is a task's id, a bookmark for a view, or the row of a state key."""

    heading = "Go to"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("down,ctrl+n", "move(1)", show=False),
        Binding("up,ctrl+p", "move(-1)", show=False, priority=True),
    ]

    def __init__(self, tabs: Sequence[Tab]) -> None:
        super().__init__()
        self._tabs = tabs
        self._entry = Entry(
            placeholder="a task's id, key, name or parameter, a view, or a state key", id="jump", compact=True
        )
        self._list = Menu(id="found")
        self._hint = Paragraph(classes="hint")
        self._part = ""
        """The search text that the user typed."""
        self._results: dict[str | None, str | Bookmark | StateRow] = {}
        """The dialog's result for each listed option, by the option's id."""
        self._is_searching = True
        self._shown: tuple[Snapshot, datetime] | None = None
        self._opens = False
        """Whether Enter was pressed during the search."""
        self._has_moved = False
        """Whether the user has moved the cursor since the text last changed."""

    def body(self) -> ComposeResult:
        yield self._entry
        yield self._list
        yield self._hint

    def on_mount(self) -> None:
        self._list.display = self._list.can_focus = self._hint.display = False
        self._entry.focus()
        self.show_keys("enter open · ↓ ↑ choose · esc back")

    def wants(self, want: Want) -> Want:
        if not self._part:
            return want
        keys = replace(want, namespace=None, state_like=self._part, state_keys=_MAX_STATE_KEYS)
        return replace(
            keys,
            find=self._part,
            found=_MAX_TASKS + 1,
            tasks=TaskQuery(text=self._part, limit=_MAX_TASKS + 1),
        )

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        """List the views, the tasks and the state keys that match. The cursor stays on its choice."""
        if not self._part:
            return
        self._shown = snapshot, now
        chosen = None if self._is_searching else self._chosen()
        matching = _matching(snapshot)
        found = matching[:_MAX_TASKS]
        tasks = self._task_lines(found, now)
        keys = self.fit_names(map(_path, snapshot.state), beside=_KIND_CELLS + len(_GAP))
        views = [tab for tab in self._tabs if tab.name.startswith(self._part.lower())]
        rows: list[tuple[str, Text, str | Bookmark | StateRow]] = [
            *([(_QUIT, _other("command", "Quit", ""), "")] if self._part in ("q", "q!", "quit") else ()),
            *((f"\0{tab.name}", _other("view", tab.label, tab.key), Bookmark(tab.name)) for tab in views),
            *((task_id, line, task_id) for task_id, line in tasks.items()),
            *(
                (
                    f"\0{row.namespace}\0{row.key}",
                    _other("state key", keys[_path(row)], json_line(row.value)),
                    row,
                )
                for row in snapshot.state
            ),
        ]
        self.make_room(max((line.cell_len for _, line, _ in rows), default=0))
        self._results = {name: result for name, _, result in rows}
        self._is_searching = False
        self._list.set_options([Option(line, id=name) for name, line, _ in rows])
        self._list.display = bool(rows)
        names = [name for name, *_ in rows]
        # Prefer tasks found by id, key or name. A view comes next, before tasks that match only in their
        # parameters.
        named = [task.task_id for task in snapshot.found]
        likely = [_QUIT] if self._quits else named or [name for name in names if name == _QUIT] or names
        if rows:
            self._list.highlighted = names.index(chosen if chosen in names else likely[0])
        put(self._hint, Text(_what_is_missing(snapshot, found=bool(rows))))
        if self._opens and (len(likely) == 1 or (views and not named)):
            self._open(likely[0])
        self._opens = False

    def refit(self) -> None:
        if self._shown is not None and not self._is_searching:
            self.show(*self._shown)

    def _task_lines(self, tasks: Sequence[TaskRow], now: datetime) -> dict[str, Text]:
        """Return each task's line by its id. The labels are cut and padded so that the ids line up."""
        if not tasks:
            return {}
        details = [to_text(task_cell(task)[1:]) for task in tasks]
        ends = [
            printable(f"{_GAP}{short_id(task.task_id)}{_GAP}{ago(task.enqueued_at, now)}") for task in tasks
        ]
        names = [printable(task.name) for task in tasks]
        beside = _KIND_CELLS + len(_GAP) + max(map(cell_len, ends))
        needed = max(cell_len(name) + detail.cell_len for name, detail in zip(names, details, strict=True))
        room = min(needed, self.make_room(needed + beside) - beside)
        short = told_apart(names, max(room - max(detail.cell_len for detail in details), room // 2))
        lines = {}
        for task, name, detail, end in zip(tasks, names, details, ends, strict=True):
            fits = cell_len(name) + detail.cell_len <= room
            label = Text.assemble((name if fits else short[name], "bold"), detail)
            label.truncate(room, overflow="ellipsis", pad=True)
            line = to_text(state_cell(task))
            line.pad_right(_KIND_CELLS - line.cell_len)
            lines[task.task_id] = line.append(_GAP).append_text(label).append(end, "bright_black")
        return lines

    @property
    def _quits(self) -> bool:
        """Whether Enter quits the monitor. As in vi, `q` and `q!` quit, even if tasks match that text."""
        return self._part in ("q", "q!") and not self._has_moved

    def _chosen(self) -> str | None:
        place = self._list.highlighted
        return None if place is None else self._list.get_option_at_index(place).id

    def _open(self, name: str | None) -> None:
        if name == _QUIT:
            self.app.exit()
        elif name in self._results:
            self.dismiss(self._results[name])

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        part = event.value.strip()[:_MAX_TEXT_CHARS]
        if part != self._part:
            self._part, self._is_searching, self._opens, self._has_moved = part, True, False, False
            self._list.display = self._list.display and bool(part)
            put(self._hint, Text("looking …" if part and not self._list.display else ""))
            self.post_message(self.WantChanged())

    @on(Input.Submitted)
    def _enter(self, event: Input.Submitted) -> None:
        """Open the choice under the cursor.

        If the search is still running, its result is opened when it arrives, unless that result is ambiguous.
        """
        event.stop()
        if self._quits:
            self._open(_QUIT)
        elif self._is_searching:
            self._opens = bool(self._part)
        else:
            self._open(self._chosen())

    @on(OptionList.OptionSelected)
    def _selected(self, event: OptionList.OptionSelected) -> None:
        event.stop()
        self._open(event.option_id)

    def action_move(self, step: int) -> None:
        if self._results and not self._is_searching:
            self._has_moved = True
            self._list.highlighted = ((self._list.highlighted or 0) + step) % len(self._results)


def _matching(snapshot: Snapshot) -> list[TaskRow]:
    """The tasks found by id, key or name, and then the others that a filter with the same text finds."""
    filtered = snapshot.tasks.tasks if snapshot.tasks else ()
    return list({task.task_id: task for task in (*snapshot.found, *filtered)}.values())


def _what_is_missing(snapshot: Snapshot, *, found: bool) -> str:
    if len(_matching(snapshot)) > _MAX_TASKS:
        return f"More than {_MAX_TASKS} tasks match. Keep typing to narrow the search."
    if {"found", "state"}.intersection(snapshot.truncated):
        return "The search timed out and may have missed matches. Keep typing."
    if "tasks" in snapshot.truncated:
        return "To search the parameters of older tasks too, use the filter in Tasks."
    if len(snapshot.state) == _MAX_STATE_KEYS:
        return "There might be more state keys. Keep typing to narrow the search."
    return "" if found else "No task, view or state key matches."


def _other(kind: str, name: str, more: str) -> Text:
    """Return the line of a choice that is not a task."""
    return Text.assemble(
        (f"{kind:{_KIND_CELLS}}  ", "cyan"),
        (printable(name), "bold"),
        (f"  {more[:_MAX_TEXT_CHARS]}", "bright_black"),
        no_wrap=True,
        overflow="ellipsis",
    )


def _path(row: StateRow) -> str:
    return printable(f"{row.namespace} / {row.key}")
