"""Records of queues and limits."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final


@dataclass(frozen=True, kw_only=True, slots=True)
class PausedQueue:
    """A queue whose runs no worker claims until it is resumed."""

    queue: str
    at: datetime | None
    """Since when."""
    by: str | None
    """The operator who paused it; None if a program did."""
    reason: str | None


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueLimit:
    """A queue of which only so many tasks may run at once."""

    queue: str
    concurrency: int
    running: int

    @property
    def reached(self) -> bool:
        """Whether no more of its tasks can start now."""
        return self.running >= self.concurrency


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyLimit:
    """The limit that a task shares with all others that have the same key."""

    key: str
    count: int
    """How many of them may have begun and not ended."""
    holders: tuple[str, ...]
    """Ids of the first ten tasks that hold a slot."""
    ahead: int | None
    """How many tasks get a slot before this one; None if it does not wait for one."""
    ahead_capped: bool
    """Whether there may be more: at most 10,000 are counted."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueRow:
    """A queue, its tasks by state, and how fast they come and go."""

    queue: str
    pending: int
    running: int
    sleeping: int
    completed: int
    failed: int
    cancelled: int
    ready: int
    """Number of runs that can be claimed now: pending ones, and sleepers that are due."""
    ready_capped: bool
    """Whether there may be more: at most 2,000 due sleepers are read, of all queues together."""
    oldest_due: datetime | None
    """When the longest-waiting of them became claimable."""
    in_per_minute: float
    """Tasks spawned a minute, over the last five minutes or as far as the newest 2,000 cover them."""
    out_per_minute: float
    """Tasks that ended a minute, in any state, over the same period."""
    paused_at: datetime | None = None
    """Since when the queue is paused; None if it is not."""
    paused_by: str | None = None
    """The operator who paused it; None if a program did."""
    concurrency: int | None = None
    """How many of its tasks may run at once; None: any number."""

    @property
    def drain_seconds(self) -> float | None:
        """Time until nothing is ready, at the current rates: 0.0 if nothing is, None if the queue does not get shorter."""
        if not self.ready:
            return 0.0
        net = self.out_per_minute - self.in_per_minute
        return self.ready / net * 60 if net > 0 else None


@dataclass(frozen=True, kw_only=True, slots=True)
class ScheduledTask:
    """A task that a schedule has spawned."""

    task_id: str
    spawned_at: datetime | None
    state: str | None
    """None if cleanup has removed it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ScheduleRow:
    """A schedule, with its next due time and its latest tasks. What cannot be read of a damaged one is None."""

    name: str
    app: str | None
    """The name of the application that has registered it."""
    task_name: str | None
    cron: str | None
    tz: str | None
    every_seconds: float | None
    """Its interval, if it has no cron expression."""
    missed: str | None
    """`once`, `all` or `skip`."""
    next_at: datetime | None
    """None while it is paused."""
    paused_at: datetime | None
    paused_by: str | None
    paused_reason: str | None
    recent: tuple[ScheduledTask, ...]
    """Up to ten tasks, the latest first."""
    description: str | None = None
    """When it is due, in words: `every day at 02:00 (Europe/Berlin)`."""
    next_times: tuple[datetime, ...] = ()
    """`next_at`, and the next two due times that have not passed; empty while it is paused."""
    added: bool = False
    """Whether `add_schedule` has stored it, so that every pool with its task serves it."""
    overlap: str = "allow"
    """`skip` if it spawns no task while an earlier one has not ended."""
    skipped: int = 0
    """How many due times it has skipped for that reason."""
    skipped_in_a_row: int = 0
    """How many of them since it last spawned a task for a due time."""
    skipped_at: datetime | None = None
    """The latest of them."""
    skipped_for: ScheduledTask | None = None
    """The task that had not ended then, with its present state."""
    stuck: bool = False
    """Whether it still waits for that task, which takes unusually long."""


OVERDUE_SECONDS: Final = 30.0
"""How late a schedule may be."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AddedSchedules:
    """The schedules of one task that were added at run time, of which there may be very many."""

    task_name: str
    next_at: datetime | None
    """The earliest due time; None if all are paused."""
    overdue: int
    """How many are more than `OVERDUE_SECONDS` late."""
    overdue_capped: bool
    """Whether there may be more."""
    paused: int
    paused_capped: bool
    stuck: int = 0
    """How many skip their due times for a task that takes unusually long."""
    stuck_capped: bool = False
