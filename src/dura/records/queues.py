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
    """When the queue was paused."""
    by: str | None
    """The operator who paused it, or None if a program did."""
    reason: str | None
    """The reason that was given, or None."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueLimit:
    """A queue that has a limit on how many of its tasks may run at once."""

    queue: str
    concurrency: int
    running: int
    """How many slots are in use. A task without a context lends its slot while it waits for another task."""

    @property
    def reached(self) -> bool:
        """True if no further task of the queue can start now."""
        return self.running >= self.concurrency


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyLimit:
    """The `Limit` that a task shares with all tasks that have the same key."""

    key: str
    count: int
    """The number of slots, which is how many tasks with this key may be under way at once."""
    holders: tuple[str, ...]
    """The ids of the first ten tasks that hold a slot."""
    ahead: int | None
    """How many tasks get a slot before this task does, or None if this task does not wait for a slot."""
    ahead_capped: bool
    """True if more tasks may be ahead. At most 10,000 are counted."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueRow:
    """A queue, the number of its tasks in each state, and how fast tasks come and go."""

    queue: str
    pending: int
    running: int
    sleeping: int
    completed: int
    failed: int
    cancelled: int
    ready: int
    """How many of its runs could be claimed now. These are the pending runs, and the sleepers that are due."""
    ready_capped: bool
    """True if more runs may be ready. At most 2,000 due sleepers are read, of all queues together."""
    oldest_due: datetime | None
    """Since when the run that has waited longest could have been claimed."""
    in_per_minute: float
    """How many tasks were spawned in the last minute.

    If the last five minutes had at most ten, this is their average per minute. If the newest 2,000 tasks
    cover less than a minute, it is their rate. Tasks that cleanup has removed are not counted.
    """
    out_per_minute: float
    """How many tasks ended per minute, in any state. It is measured like `in_per_minute`."""
    paused_at: datetime | None = None
    """Since when the queue has been paused, or None if it is not paused."""
    paused_by: str | None = None
    """The operator who paused it, or None if a program did."""
    concurrency: int | None = None
    """How many of its tasks may run at once, or None if there is no limit."""
    unserved: bool = False
    """True if the queue has pending or sleeping tasks, and no living worker can take any of them."""

    @property
    def drain_seconds(self) -> float | None:
        """In how many seconds no run will be ready any more, at the current rates.

        It is 0.0 if none is ready now, and None if the queue is paused, has no worker, or is not getting shorter.
        """
        if not self.ready:
            return 0.0
        if self.unserved or self.paused_at is not None:
            return None
        net = self.out_per_minute - self.in_per_minute
        return self.ready / net * 60 if net > 0 else None


@dataclass(frozen=True, kw_only=True, slots=True)
class ScheduledTask:
    """A task that a schedule has spawned."""

    task_id: str
    spawned_at: datetime | None
    state: str | None
    """The task's state, or None if cleanup has removed the task."""
    failed_at: datetime | None = None
    """When the task failed, or None if it has not failed or an operator has acknowledged that."""
    undone: bool = False
    """True if the task has run its undo steps, so that a requeue would start it from scratch."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ScheduleRow:
    """A schedule, with its next due time and its latest tasks.

    If it is damaged, the fields that cannot be read are None.
    """

    name: str
    app: str | None
    """The name of the application that registered the schedule."""
    task_name: str | None
    cron: str | None
    """Its cron expression, or None if it has an interval."""
    tz: str | None
    """The time zone of its cron expression, or None if it has an interval."""
    every_seconds: float | None
    """Its interval in seconds, or None if it has a cron expression."""
    missed: str | None
    """What happens to missed due times: `once`, `all` or `skip`."""
    next_at: datetime | None
    """The next due time, or None while the schedule is paused."""
    paused_at: datetime | None
    paused_by: str | None
    paused_reason: str | None
    recent: tuple[ScheduledTask, ...]
    """Up to ten tasks that it has spawned, newest first."""
    description: str | None = None
    """Its due times in words, such as `every day at 02:00 (Europe/Berlin)`."""
    next_times: tuple[datetime, ...] = ()
    """`next_at`, and the next two due times that have not passed. It is empty while the schedule is paused."""
    added: bool = False
    """True if `add_schedule` stored it at run time. Every pool that knows its task then serves it."""
    overlap: str = "wait"
    """What happens at a due time while an earlier task is at work: `wait`, `allow` or `skip`."""
    skipped: int = 0
    """How many due times it has skipped because an earlier task had not ended."""
    skipped_in_a_row: int = 0
    """How many due times it has skipped since it last spawned a task for one."""
    skipped_at: datetime | None = None
    """The latest due time that it skipped."""
    skipped_for: ScheduledTask | None = None
    """The task that had not ended at `skipped_at`, with its present state."""
    stuck: bool = False
    """True if that task is unfinished and takes unusually long, or if `held_since` is at least an hour ago."""
    held_since: datetime | None = None
    """The first due time that waits for an earlier task, or None if the schedule holds no due time."""
    held_for: ScheduledTask | None = None
    """The task that holds those due times, with its present state."""

    @property
    def failed(self) -> ScheduledTask | None:
        """The schedule's latest failed task, unless the failure was dealt with or a later task completed."""
        # A task that cleanup has removed may have completed.
        ended = next((each for each in self.recent if each.state in (None, "completed", "failed")), None)
        return ended if ended is not None and ended.failed_at is not None else None


OVERDUE_SECONDS: Final = 30.0
"""How many seconds late a schedule may be before it counts as overdue."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AddedSchedules:
    """A summary of the schedules of one task that were added at run time, since there may be very many."""

    task_name: str
    """The name of the task that they spawn."""
    next_at: datetime | None
    """Their earliest due time, or None if all of them are paused."""
    overdue: int
    """How many of the schedules are more than 30 seconds late."""
    overdue_capped: bool
    """Whether there may be more."""
    paused: int
    paused_capped: bool
    stuck: int = 0
    """How many of the schedules hold or skip their due times because a task takes unusually long."""
    stuck_capped: bool = False
    failed: tuple[ScheduledTask, ...] = ()
    """The `ScheduleRow.failed` tasks of these schedules. Some of those tasks may be missing here."""
