"""Records of how many tasks ended, how long they took, and what they failed with."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from dura.records.error_counts import ErrorCounts


@dataclass(frozen=True, kw_only=True, slots=True)
class Throughput:
    """Completed tasks and failed attempts, in buckets of equal length that cover `Want.period`.

    The numbers for a day include tasks that a cleanup has removed.
    """

    bucket_seconds: float
    """The length of a bucket in seconds: 10 for `"10m"`, 60 for `"1h"`, and 3,600 for `"24h"`."""
    ends_at: datetime
    """When the last bucket ends."""
    completed: tuple[int | None, ...]
    """The number of completed tasks in each bucket, oldest first. A bucket that was not counted has None."""
    failed: tuple[int | None, ...]
    """The number of failed attempts of tasks in each bucket, oldest first. A bucket that was not counted has None."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskTimes:
    """How long the tasks of one name took that completed during `Want.period`. All times are in seconds."""

    name: str
    """The name of the tasks."""
    completed: int
    """How many completed tasks were measured."""
    capped: bool
    """True if more tasks have completed than were measured."""
    wait_median: float
    """The median time from being due to the start of the attempt that completed.

    Time behind a `Limit` or a `Rate` is left out, and a task that was suspended in that attempt counts as
    zero.
    """
    wait_p95: float
    """The 95th percentile of the times that `wait_median` describes."""
    run_median: float
    """The median time from the start of the attempt that completed to its end.

    Time in which the task was suspended, for example for an answer, is left out.
    """
    run_p95: float
    """The 95th percentile of the times that `run_median` describes."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailureBurst:
    """The latest failed attempts of a group in the last day, each less than five minutes after the one before."""

    since: datetime | None
    """When the first of these attempts failed."""
    attempts: int
    """How many attempts the burst has."""
    tasks: int
    """How many of their tasks are failed now."""
    names: tuple[str, ...]
    """The names of their tasks. The names with the most attempts in the group come first."""
    alike: bool
    """True if all their error messages are the same."""
    capped: bool
    """True if the burst may have begun earlier, with attempts that were not read."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailureGroup:
    """The attempts of tasks that failed with the same type of error, or in the same step.

    An attempt counts for the step that its failure names. If the failure names no step, the attempt counts
    for the first declared step that had not finished, or else for whatever came after the last finished step.
    """

    by: str
    key: str
    """What identifies the group. Put `by` and `key` in a `FailureKey` to get the group's tasks."""
    tasks: int
    """How many tasks are failed now, and have their last attempt in this group."""
    attempts: int
    """How many failed attempts the group has."""
    names: tuple[str, ...]
    """The names of their tasks."""
    hour: tuple[int | None, ...]
    """The number of failed attempts in each of the last 12 periods of five minutes, oldest first.

    The last period is not over yet. A period that was not counted has None.
    """
    day: tuple[int | None, ...]
    """The number of failed attempts in each of the last 24 hours, oldest first.

    Each begins on the hour, and has None if it was not counted.
    """
    latest_at: datetime | None
    latest_task_id: str
    latest_error: str
    """The type and message of the latest failure, shortened."""
    burst: FailureBurst
    """The group's latest series of failures."""
    asking: int = 0
    """How many tasks ask whether to undo their steps, after an attempt that failed in this group.

    These tasks have not ended, so `tasks` does not count them.
    """
    retrying: int = 0
    """How many tasks are being retried after an attempt that failed in this group."""
    retrying_capped: bool = False
    """True if `retrying` may be too low, because only the latest attempts were read."""
    recovered: bool = False
    """True if all the group's tasks are known to have completed since."""
    errors: ErrorCounts = field(default_factory=ErrorCounts)
    """The errors of the tasks that are failed now. Without such tasks, those of the tasks that ask before undo, or else
    of those that are being retried, or else of all.
    """
    example_task_id: str | None = None
    """The latest of these tasks that has their commonest error. None if none was found."""
