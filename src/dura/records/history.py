"""The history of a task name: its recorded series, in points of equal length."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Literal

HistoryPeriod = Literal["1h", "24h", "7d"]
"""How far back a history goes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class HistoryQuery:
    """Asks for what pools have recorded about the tasks of one name, in all queues.

    For example, `Want(history=HistoryQuery(name="send_mail", period="24h"))` reads the last day of `send_mail`.
    """

    name: str
    """The name of the tasks."""
    period: HistoryPeriod = "1h"
    """How far back the history goes: `"1h"`, `"24h"` or `"7d"`.

    A point of the history covers a minute for `"1h"`, and an hour for the longer periods.
    """
    most_points: int = 168
    """The largest number of points.

    If there would be more, each point covers a longer time. There are always at least 12 points.
    """


@dataclass(frozen=True, kw_only=True, slots=True)
class HistoryPoint:
    """What the tasks of a name did between two times.

    The last point may be unfinished, so divide a count by `recorded_seconds` to get a rate.
    """

    began_at: datetime
    ended_at: datetime
    recorded_seconds: float
    """How many seconds of that time the numbers cover. It is 0 if no pool has recorded the time yet."""
    averaged: bool
    """True if the numbers are a share of a longer recording, as after a time in which no pool ran."""
    arrived: int
    """How many tasks were spawned or requeued."""
    completed: int
    failed: int
    """How many tasks failed permanently."""
    failed_attempts: int
    """How many attempts failed."""
    cancelled: int
    ran_median: float | None
    """The median of how many seconds the completed tasks ran, without waits for people and timers.

    It is exact to within a tenth, and None if no task completed.
    """
    ran_p95: float | None
    """The 95th percentile of the times that `ran_median` describes."""
    backlog: int | None
    """The largest backlog at the end of a minute, or None if no pool measured it.

    The backlog is the work that waits for a worker, a limit, a rate or a retry.
    """
    running: int
    """The largest number of tasks that were running at the end of a minute."""
    waited_seconds: int
    """The longest time, in seconds, that a task of the backlog had waited."""


@dataclass(frozen=True, kw_only=True, slots=True)
class History:
    """The recorded history of a task name, up to the present.

    To see when pools were started in that period, also ask for `pools`.
    """

    query: HistoryQuery
    points: tuple[HistoryPoint, ...]
    """The history, oldest first."""
    total: HistoryPoint
    """One `HistoryPoint` for the whole period."""
    latest_at: datetime | None
    """When the latest recording for this name ended, even if that was before the period.

    It is None if nothing was recorded.
    """
    supported: bool
    """False if the store's format is too old to have a history."""
