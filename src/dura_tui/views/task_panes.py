"""The panes below a task's summary, and how they share the screen.

A height depends on the task and never on the cursor, so nothing moves while the cursor does.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from textual.app import ComposeResult
from textual.containers import Container, Vertical
from textual.widget import Widget

from dura_tui.widgets.conversation_view import ConversationView
from dura_tui.widgets.live_table import LiveTable
from dura_tui.widgets.log_view import LogView
from dura_tui.widgets.preview import Preview

Pane = TypeVar("Pane", bound=Hashable)

_TWO_COLUMNS: Final = 150
"""Cells from which the preview and the log are beside the tables, unless that would cut the facts."""

_TABLES_SHARE: Final = 0.6
"""The share of the width that the styles then give the tables."""

_TALL: Final = 26
"""Rows from which the facts make room for any traceback, and are shown together with a conversation."""

_MEDIUM: Final = 20
"""Rows from which the traceback of the task's present error gets up to half of them."""

_FRONT_SHARE: Final = 0.6
"""The share of the rows that the pane in front gets before any other."""

# Heights with the line above the pane.
_LEAST_TEXT: Final = 4
_LEAST_TRACEBACK: Final = 6
_LEAST_TABLE: Final = 8
_MIN_FRAMED_TABLE_LINES: Final = 5
_WHOLE_PREVIEW: Final = 14


@dataclass(frozen=True, kw_only=True, slots=True)
class Contents:
    """What a task has to show besides its tables."""

    log_lines: int = 0
    """The length of its longest log."""
    traceback_lines: int = 0
    """The length of the traceback of its present error."""
    has_failures: bool = False
    has_conversation: bool = False


def share(room: int, needs: Sequence[tuple[Pane, int]], rest: Sequence[Pane]) -> dict[Pane, int]:
    """Return the heights of the panes that are shown.

    Args:
        room: How many rows there are.
        needs: Panes with the heights that they should reach, the most urgent first. A pane may be named again with a
            larger height. Except for the first pane, one is left out if its first height does not fit.
        rest: The first of these panes that is shown gets the rows that no pane needs.
    """
    heights: dict[Pane, int] = {}
    left_out: set[Pane] = set()
    for pane, height in needs:
        free, has = room - sum(heights.values()), heights.get(pane, 0)
        if pane in left_out or (heights and pane not in heights and height > free):
            left_out.add(pane)
        else:
            heights[pane] = max(has, min(height, has + free))
    if (last := next((pane for pane in rest if pane in heights), None)) is not None:
        heights[last] += room - sum(heights.values())
    return heights


class TaskPanes(Container):
    """Shows the pane in front, and as many of the others as fit."""

    def __init__(
        self,
        facts: LiveTable[Any],
        times: LiveTable[Any],
        conversation: ConversationView,
        preview: Preview,
        log: LogView,
    ) -> None:
        super().__init__(id="panes")
        self._facts, self._times, self._conversation = facts, times, conversation
        self._preview, self._log = preview, log
        self._tables, self._texts = Vertical(id="task-tables"), Vertical(id="task-texts")
        self._front: Widget = facts
        self._contents = Contents()

    def compose(self) -> ComposeResult:
        with self._tables:
            yield from (self._facts, self._times, self._conversation)
        with self._texts:
            yield from (self._preview, self._log)

    def fit(self, front: Widget, contents: Contents) -> None:
        """Share the rows again, with this pane in front."""
        self._front, self._contents = front, contents
        self._arrange()

    def on_resize(self) -> None:
        self._arrange()

    def _arrange(self) -> None:
        front, room = self._front, self.size.height or self.screen.size.height
        least = max(_TWO_COLUMNS, self._facts.whole_width / _TABLES_SHARE + 2)
        two_columns = self.size.width >= least and front in (self._facts, self._times)
        self._drop_margins_if_short(room)
        needs = self._needs(room)
        # Below a list, the page has no cursor, so the preview is empty unless it is in front.
        has_preview = front is self._preview or not (self.parent and self.parent.has_class("-below"))
        if not has_preview:
            needs = [need for need in needs if need[0] is not self._preview]
            two_columns = two_columns and self._contents.log_lines > 0
        if two_columns:
            tables = [need for need in needs if need[0].parent is self._tables]
            heights = share(room, tables, (self._conversation, self._times, front))
            log = [(self._log, _LEAST_TEXT)] if self._contents.log_lines else []
            preview = [(self._preview, room // 2)] if has_preview else []
            heights |= share(room, [*preview, *log], (self._log, self._preview))
        else:
            rest = (self._conversation, self._log, self._preview, self._times, front)
            heights = share(room, needs, rest)
        self.set_class(two_columns, "-two-columns")
        for column in (self._tables, self._texts):
            column.display = any(pane in heights for pane in column.children)
            for pane in column.children:
                if pane.has_focus and pane not in heights:
                    front.focus()
                pane.display = pane in heights
                if pane in heights:
                    pane.styles.height = max(heights[pane] - pane.styles.margin.top, 1)

    @property
    def _is_framed(self) -> bool:
        return self.parent is not None and bool(self.parent.styles.border_top[0])

    def _drop_margins_if_short(self, room: int) -> None:
        """Give up the empty lines above the tables of a framed page, if its contents need those lines."""
        tables, contents = (self._facts, self._times), self._contents
        texts = contents.log_lines + max(contents.traceback_lines + 1, _LEAST_TEXT)
        # Each table has a header and a margin.
        is_short = self._is_framed and room < sum(table.row_count + 2 for table in tables) + texts
        for table in tables:
            table.styles.margin = 0 if is_short else None

    def _needs(self, room: int) -> list[tuple[Widget, int]]:
        front, contents, first = self._front, self._contents, int(room * _FRONT_SHARE)
        # A table that is still empty has all rows, so that it does not scroll to show its first cursor.
        if front is self._log or not self._facts.row_count:
            return [(front, room)]
        if front is self._preview:
            return [
                (front, self._preview.line_count + 1),
                (self._facts, 4),
                (self._facts, _height_of(self._facts)),
            ]
        if front is self._conversation:
            with_facts = room >= _TALL and not (self.parent and self.parent.has_class("-beside"))
            facts = [(self._facts, min(_height_of(self._facts), room - first))] if with_facts else []
            return [(front, first), *facts]
        other = self._times if front is self._facts else self._facts
        talks = contents.has_conversation and front is self._facts and room >= _TALL
        least_log = min(contents.log_lines + 1, _LEAST_TEXT)
        traceback = contents.traceback_lines + 1 if contents.traceback_lines and front is self._facts else 0
        needs: list[tuple[Widget, int, object]] = [
            (front, min(_height_of(front), first, _LEAST_TABLE), True),
            (self._preview, min(traceback, room // 2), traceback and room >= _MEDIUM),
            (self._log, least_log, traceback and room >= _MEDIUM and contents.log_lines),
            (front, min(_height_of(front), first), True),
            (self._log, least_log, contents.log_lines and (front is self._facts or room >= _TALL)),
            (self._preview, _LEAST_TRACEBACK, contents.has_failures and room >= _TALL),
            (front, _height_of(front), True),
            (self._log, least_log, contents.log_lines),
            (self._conversation, _LEAST_TABLE, talks),
            (self._preview, _LEAST_TEXT, traceback),
            (self._preview, traceback, traceback),
            # Frames must not push out the timeline, so with them it is also shown if its end has no room.
            (other, min(_height_of(other) - 1, _MIN_FRAMED_TABLE_LINES), self._is_framed and not talks),
            (other, min(_height_of(other), _LEAST_TABLE), not talks),
            (self._preview, _LEAST_TEXT, True),
            (other, _height_of(other), not talks),
            (self._preview, _WHOLE_PREVIEW, contents.has_failures),
            (self._log, min(contents.log_lines + 1, room // 3), contents.log_lines),
            (self._preview, _WHOLE_PREVIEW, True),
        ]
        return [(pane, height) for pane, height, applies in needs if applies]


def _height_of(table: Widget) -> int:
    """The rows that a table needs to show everything, with its header and its margin."""
    assert isinstance(table, LiveTable)
    return max(table.row_count, 1) + 1 + table.styles.margin.top
