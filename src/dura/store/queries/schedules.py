"""Schedules, with the states of their latest tasks."""

from __future__ import annotations

from datetime import datetime
from functools import lru_cache
from typing import Any, Final

from dura.clock import from_text
from dura.errors import InvalidValue
from dura.records import ScheduledTask, ScheduleRow
from dura.reserved import StateNamespace
from dura.store.queries.read_transaction import ReadTransaction, json_of, moment_of
from dura.timing import Cron, Every, next_times

_LONGEST_SECONDS: Final = 1e9
"""Only a damaged row has a longer interval."""


def schedules(tx: ReadTransaction) -> tuple[ScheduleRow, ...]:
    """Return all schedules, by name."""
    rows = tx.rows(
        f"SELECT key, value FROM state WHERE namespace = '{StateNamespace.SCHEDULES}' ORDER BY key"  # noqa: S608 - constants
    )
    return tuple(_schedule(tx, str(name), json_of(value)) for name, value in rows)


def _schedule(tx: ReadTransaction, name: str, row: Any) -> ScheduleRow:
    paused, every = _field(row, "paused", dict), _field(row, "every", int | float)
    cron, tz = _field(row, "cron"), _field(row, "tz")
    every = every if every and 0 < every < _LONGEST_SECONDS else None
    next_at = None if paused else moment_of(_field(row, "next_at"))
    description, times = _timing(cron, tz, every, next_at, next_at and max(next_at, from_text(tx.now)))
    return ScheduleRow(
        name=name,
        app=_field(row, "app"),
        task_name=_field(_field(row, "task", dict), "task_name"),
        cron=cron,
        tz=tz,
        every_seconds=every,
        missed=_field(row, "missed"),
        next_at=next_at,
        paused_at=moment_of(_field(paused, "at")),
        paused_by=_field(paused, "by"),
        paused_reason=_field(paused, "reason"),
        recent=tuple(_task(tx, spawned) for spawned in _field(row, "recent", list) or ()),
        description=description,
        next_times=times,
    )


@lru_cache(maxsize=4096)
def _timing(
    cron: str | None, tz: str | None, every: float | None, due: datetime | None, since: datetime | None
) -> tuple[str | None, tuple[datetime, ...]]:
    """Return a schedule in words, and its next times. The overview asks for them at every look."""
    try:
        timing = Every(every) if every else Cron(cron or "", tz=tz or "")
        return timing.description, next_times(timing, due, since) if due and since else ()
    except (InvalidValue, OverflowError):
        # The row is damaged, or this machine does not know the zone.
        return None, (due,) if due else ()


def _task(tx: ReadTransaction, spawned: Any) -> ScheduledTask:
    task_id = _field(spawned, "task_id") or ""
    row = tx.first("SELECT state FROM tasks WHERE task_id = ?", (task_id,))
    return ScheduledTask(
        task_id=task_id, spawned_at=moment_of(_field(spawned, "at")), state=str(row[0]) if row else None
    )


def _field(document: Any, name: str, kind: Any = str) -> Any:
    """Return a field of a JSON object; None if it is missing or damaged."""
    value = document.get(name) if isinstance(document, dict) else None
    return value if isinstance(value, kind) else None
