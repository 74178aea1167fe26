"""The list of schedules."""

from __future__ import annotations

from typing import Final

from dura.display import printable
from dura.durations import duration
from dura.lists import cells
from dura.lists.cells import EMPTY, FAINT, Cell, cell
from dura.lists.table import CellContext, Column, Table, text
from dura.lists.text import ago, at
from dura.records import ScheduleRow, Want


def when(row: ScheduleRow) -> str:
    """For example `0 2 * * * Europe/Berlin` or `every 15m`."""
    if row.every_seconds is not None:
        return f"every {duration(row.every_seconds).removesuffix(' 00s')}"
    return printable(f"{row.cron} {row.tz}") if row.cron else "(damaged)"


def _next(row: ScheduleRow, context: CellContext) -> Cell:
    if row.paused_at is not None:
        return cell("‖ paused", "bold yellow")
    return cells.due_countdown(row.next_at, context.now)


def _last(row: ScheduleRow, context: CellContext) -> Cell:
    if not row.recent:
        return cell("none yet", FAINT)
    last = row.recent[0]
    return (*cells.state(last.state or "removed"), (f" {ago(last.spawned_at, context.now)} ago", FAINT))


def _last_id(row: ScheduleRow, context: CellContext) -> Cell:
    return cell(context.id(row.recent[0].task_id), FAINT) if row.recent else EMPTY


def _recent(row: ScheduleRow, _: CellContext) -> Cell:
    states = [task.state or "" for task in reversed(row.recent)]
    return tuple((cells.GLYPHS.get(state, "·"), cells.STYLES.get(state, FAINT)) for state in states) or EMPTY


SCHEDULES: Final[Table[ScheduleRow]] = Table(
    title="Schedules",
    want=lambda *_: Want(schedules=True),
    parts=("schedules",),
    records=lambda snapshot: snapshot.schedules,
    key=lambda row: row.name,
    empty="No schedules. Workers register those of their application when they start.",
    columns=(
        text("SCHEDULE", "name", 0, "bold", sort="name"),
        text("TASK", "task_name", min_width=110, sort="task"),
        Column("WHEN", 0, lambda row, _: cell(when(row)), min_width=70),
        Column("NEXT IN", 11, _next, right=True, sort="next", sort_key="next_at"),
        Column("AT (UTC)", 19, lambda row, context: cell(at(row.next_at, context.now), FAINT), min_width=130),
        Column("LAST", 22, _last, min_width=50),
        Column("LAST ID", 8, _last_id, min_width=140),
        Column("RECENT", 10, _recent, min_width=95),
        text("MISSED", "missed", 6, FAINT, min_width=150),
        text("APP", "app", 0, FAINT, min_width=170),
    ),
)
