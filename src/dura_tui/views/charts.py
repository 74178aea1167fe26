"""The history view: four charts of a task name's statistics over time, with a cursor to read their values."""

from datetime import datetime
from typing import ClassVar

from rich.cells import cell_len
from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.events import Click

from dura.base.text.display import printable
from dura.monitor.format.cells import FAINT, Cell, cell, plain
from dura.monitor.lists.store.name_charts import (
    PERIOD_WORDS,
    POOL_START,
    charts,
    point_at,
    pool_starts,
    room_for_points,
    started,
    when,
    why_empty,
)
from dura.records import History, HistoryQuery, PoolRow, Snapshot, TaskQuery, Want
from dura.records.monitor.queries import HistoryPeriod
from dura_tui.views.view import Hint, View, following
from dura_tui.widgets.live_table import set_title
from dura_tui.widgets.text_view import PageText


class HistoryView(View, can_focus=True):
    """The view that charts the statistics of one task name for the last hour, day or week."""

    ABOUT = (
        "This page charts the history of all tasks with one name, in all queues. Worker pools record the "
        "numbers once a minute, and a cleanup does not remove them.",
        "The line above each chart shows the values at the cursor. Without a cursor, it shows the values "
        "for the whole period.",
        "RATE shows how many tasks completed. Dots above a bar mean that more tasks arrived than completed.",
        "FAILING is the share of attempts that failed. The solid part of a bar shows the attempts that "
        "made a task fail permanently.",
        "DURATION is how long completed tasks ran, not counting waits for people and timers.",
        "BACKLOG counts the tasks that were waiting for a worker, a limit, a rate limit or a retry.",
        "▲  marks the start of a worker pool that can run this task.",
        "·  means that there is no data for that time.",
        "↑  marks a value that is too large for the scale.",
        "← →  move the cursor. You can also click on a chart.",
        "home  moves the cursor to the first point.",
        "end  shows the values for the whole period.",
        "{page-back} {next-page}  move the cursor to the previous or next start of a pool.",
        "{period}  switches the period between an hour, a day and a week.",
        "enter  lists the tasks with this name.",
    )

    DEFAULT_CSS = "HistoryView #charts { padding: 0; }"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("left", "move(-1)", show=False),
        Binding("right", "move(1)", show=False),
        Binding("pageup", "move(-10)", show=False),
        Binding("pagedown", "move(10)", show=False),
        Binding("home", "go(0)", show=False),
        Binding("end", "go(None)", show=False),
        Binding("enter", "screen.open", show=False),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self.period: HistoryPeriod = "1h"
        self._task_name = ""
        self._queue: str | None = None
        self._moment: datetime | None = None
        """The time under the cursor; None to show values for the whole period.

        It is a time and not an index, so that the cursor stays on its data point as the charts advance.
        """
        self._status = ""
        self._lines = PageText(id="charts")

    def compose(self) -> ComposeResult:
        yield self._lines

    def show_name(self, name: str, queue: str | None) -> None:
        """Switch to the history of another task name. `queue` filters the task list that Enter opens."""
        self._task_name, self._queue, self._moment, self.snapshot = name, queue, None, None
        self._put([], "")
        set_title(self, cell("History", "bold"))

    def want(self) -> Want:
        most = room_for_points(self.app.size.width)
        return Want(
            history=HistoryQuery(name=self._task_name, period=self.period, most_points=most), pools=True
        )

    def enter(self) -> None:
        self.focus()

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        """Draw the history. If the name has tasks but no recorded history, list its tasks instead."""
        history, is_first = snapshot.history, self.snapshot is None
        is_blank = history and history.latest_at is None and why_empty(history, snapshot.pools, now)
        if (
            is_first
            and is_blank
            and any(row.name == self._task_name and row.count for row in snapshot.counts)
        ):
            self.call_later(self._list_instead)
        else:
            super().show(snapshot, now)

    async def _list_instead(self) -> None:
        """List the tasks. Leave the history first, so that Escape does not lead from the list back to it."""
        if self.display:
            await self.run_action("screen.back")
            self.open()

    @property
    def _history(self) -> History | None:
        return self.snapshot.history if self.snapshot else None

    @property
    def _starts(self) -> dict[int, list[PoolRow]]:
        return pool_starts(self._history, self.snapshot.pools) if self.snapshot and self._history else {}

    @property
    def _cursor(self) -> int | None:
        """The index of the data point under the cursor; None if there is no cursor."""
        if self._history is None or self._moment is None:
            return None
        points = self._history.points
        return min(sum(each.ended_at <= self._moment for each in points), len(points) - 1)

    # --- drawing -----------------------------------------------------------------------------------------------------

    def draw(self, now: datetime) -> None:
        history, (width, height) = self._history, self.size
        if self.snapshot is None or history is None or not width:
            return
        if reason := why_empty(history, self.snapshot.pools, now):
            wrapped = Text(reason).wrap(self.app.console, max(width - 2, 1))
            self._put([self._header(history, ""), (), *(cell(f" {line}") for line in wrapped)], "")
            return
        cursor, starts = self._cursor, self._starts
        read = f"the whole {PERIOD_WORDS[history.query.period]}"
        status = f"{POOL_START[0]} marks the start of a worker pool that can run this task" if starts else ""
        if cursor is not None:
            read = when(history.points[cursor])
            if cursor in starts:
                status = f"{POOL_START[0]} {started(starts[cursor], now)}"
            elif history.points[cursor].averaged:
                status = "averages over a longer period: no worker pool saved statistics at this time"
        lines = charts(history, starts, cursor, width, height - 1)
        self._put([self._header(history, read), *lines], status)

    def _header(self, history: History, read: str) -> Cell:
        """Return the header: the task name, the selectable periods, and `read`, the time that the values refer to."""
        periods: Cell = tuple(
            (f" {word} ", "bold reverse" if period == history.query.period else FAINT)
            for period, word in PERIOD_WORDS.items()
        )
        room = self.size.width - len(plain(periods)) - len(read) - 5
        name = Text(printable(history.query.name))
        name.truncate(max(room, 8), overflow="ellipsis")
        gap = " " * max(room - cell_len(name.plain) + 1, 1)
        return ((f" {name.plain}  ", "bold cyan"), *periods, (gap + read, "bold"))

    def _put(self, lines: list[Cell], status: str) -> None:
        self._status = status
        self._lines.show_lines(lines)

    def on_resize(self) -> None:
        """Request the history again, because the number of data points depends on the width."""
        self.post_message(View.WantChanged())
        self.draw_again()

    # --- the operator ------------------------------------------------------------------------------------------------

    def hints(self) -> list[Hint]:
        return [
            ("enter", "tasks", "screen.open"),
            ("t", PERIOD_WORDS[following(PERIOD_WORDS, self.period)], "screen.period"),
            ("← →", "read values", "app.focus('history')"),
            *([("b", "pool start", "screen.page(-1)")] if self._starts else []),
            ("esc", "back", "screen.back"),
        ]

    def describe(self) -> str:
        return self._status

    def copied(self) -> str | None:
        return self._task_name

    def open(self) -> None:
        self.post_message(View.ListTasks(TaskQuery(queue=self._queue, name=self._task_name)))

    def next_period(self) -> bool:
        self.period, self._moment = following(PERIOD_WORDS, self.period), None
        self.post_message(View.WantChanged())
        return True

    def turn_page(self, step: int) -> None:
        """Move the cursor to the next (1) or previous (-1) start of a worker pool, wrapping around at the ends."""
        cursor, starts = self._cursor, sorted(self._starts, reverse=step < 0)
        ahead = [each for each in starts if cursor is not None and (each - cursor) * step > 0]
        if starts:
            self.action_go((ahead or starts)[0])

    def action_move(self, step: int) -> None:
        """Move the cursor by `step` data points. Moving past the last point selects the whole period."""
        if self._history is not None:
            count = len(self._history.points)
            place = max((count if self._cursor is None else self._cursor) + step, 0)
            self.action_go(place if place < count else None)

    def on_click(self, event: Click) -> None:
        if self._history is not None:
            self.action_go(point_at(event.x, self.size.width, len(self._history.points)))

    def action_go(self, point: int | None) -> None:
        """Move the cursor to a data point, or with None select the whole period."""
        history = self._history
        self._moment = None if history is None or point is None else history.points[point].began_at
        self.draw_again()
