"""What the monitor returns: pages of lists, and the snapshot that everything is part of."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

from dura.records.calls import FailureInfo
from dura.records.choices import KnownWords, Removable, StepCount
from dura.records.health import FailingTasks, Symptom
from dura.records.history import History
from dura.records.numbers import FailureGroup, TaskTimes, Throughput
from dura.records.other_arguments import TasksWithOtherArguments
from dura.records.pools import PoolRow, RegisteredTask
from dura.records.queues import AddedSchedules, PausedQueue, QueueLimit, QueueRow, ScheduleRow
from dura.records.reasons import Holdup, OpenFailures
from dura.records.requests import AuditQuery, FailureKey, TaskQuery
from dura.records.rows import (
    Approval,
    AwaitedEvent,
    CountRow,
    DeferredTasks,
    EventRow,
    Lease,
    PayloadTemplate,
    SeenTask,
    Sleeper,
    TaskDetail,
    TaskRow,
    WorkerRow,
)
from dura.records.state import AuditRow, NamespaceRow, StateRow
from dura.records.steps import ResultForm, RetryingTasks
from dura.records.store_file import StoreFile
from dura.records.write_faults import WriteFault


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskPage:
    """A page of a task list."""

    query: TaskQuery
    tasks: tuple[TaskRow, ...]
    next_page: str | None
    """Where the next page begins; None on the last."""
    truncated: bool = False
    """Whether some tasks may not have been searched: either the time limit was exceeded, and the next page continues there, or only the
    newest matching tasks were sorted."""
    sorted_of: int | None = None
    """How many of the newest tasks that match were sorted, if there are more and no index gives the order."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditPage:
    """A page of the audit."""

    query: AuditQuery
    entries: tuple[AuditRow, ...]
    next_page: str | None
    """Where the next page begins; None on the last."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailureGroups:
    """Failed attempts in groups."""

    by: str
    groups: tuple[FailureGroup, ...]
    """Those with the most failed tasks first, then those with the most attempts."""
    attempts: int
    """Number of attempts that were grouped: all of them, or the latest."""
    capped: bool
    """Whether there may be more, so that the attempts of each group are a lower bound."""
    tasks_capped: bool
    """Whether the failed tasks of each group are a lower bound, and groups of older failures may be missing."""
    reaches_to: datetime | None
    """When the earliest of these attempts failed."""
    hour_bucket_seconds: float
    day_bucket_seconds: float


@dataclass(frozen=True, kw_only=True, slots=True)
class FailedTasks:
    """The failed tasks of a group, those that failed last first."""

    key: FailureKey
    tasks: tuple[SeenTask, ...]
    """At most 20,000."""
    capped: bool
    """Whether there may be more."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Snapshot:
    """A consistent view of a store: all parts were read in one transaction."""

    taken_at: datetime
    """The engine's time."""
    file: StoreFile
    counts: tuple[CountRow, ...]
    counts_exact: bool
    """False if counting a large file of dura 1.3.0 took too long: the counts are a lower bound."""
    ready: int
    """Number of runs that can be claimed now."""
    oldest_due: datetime | None
    """When the longest-waiting of them became claimable."""
    paused: tuple[PausedQueue, ...] = ()
    queue_limits: tuple[QueueLimit, ...] = ()
    moved: str | None = None
    """If `dura copy` has closed the store, for example `has moved to ADDRESS`."""
    copy_stage: Literal["leaving", "moved", "arriving"] | None = None
    """Its part in that copy: the source of an unfinished or of a finished one, or the target of an unfinished one."""
    leases: tuple[Lease, ...] = ()
    sleepers: tuple[Sleeper, ...] = ()
    deferred: tuple[DeferredTasks, ...] = ()
    retrying: tuple[RetryingTasks, ...] = ()
    awaited: tuple[AwaitedEvent, ...] = ()
    events: tuple[EventRow, ...] = ()
    event: EventRow | None = None
    """None also if the event was not emitted."""
    event_waits: AwaitedEvent | None = None
    """Which runs wait for the event; None also if none does."""
    event_forms: tuple[ResultForm, ...] = ()
    """The different forms that their payloads must have; empty unless tasks wait, and all have recorded a form."""
    waiting: int | None = None
    """Number of open questions, and of runs that sleep on an event."""
    waiting_capped: bool = False
    """Whether there may be more."""
    waiting_questions: int = 0
    """How many of them are questions."""
    in_use: tuple[str, ...] = ()
    """Which of `events`, `state`, `audit` and `schedules` have entries, apart from the engine's own; read with `waiting`."""
    next_expiry: datetime | None = None
    """When the next lease expires; None also if there is none. Read with `waiting`."""
    approvals: tuple[Approval, ...] = ()
    questions: tuple[Approval, ...] = ()
    template: PayloadTemplate | None = None
    """None also if nothing is known."""
    failures: tuple[FailureInfo, ...] = ()
    failure_groups: FailureGroups | None = None
    failed_tasks: FailedTasks | None = None
    workers: tuple[WorkerRow, ...] = ()
    pools: tuple[PoolRow, ...] = ()
    records_pools: bool = True
    """False for a store that an older dura wrote, which has neither pools nor steps in progress."""
    registered: tuple[RegisteredTask, ...] = ()
    holdups: tuple[Holdup, ...] = ()
    """The ends of chains that need an operator, and those that others wait for."""
    write_faults: tuple[WriteFault, ...] = ()
    """What keeps the store from being written. Read with `holdups`."""
    open_failures: tuple[OpenFailures, ...] = ()
    other_arguments: tuple[TasksWithOtherArguments, ...] = ()
    symptoms: tuple[Symptom, ...] = ()
    failing: tuple[FailingTasks, ...] = ()
    """Those with the most tasks first; read with `symptoms`."""
    recording_lags: bool = False
    """Whether pools run and do not record, so that `symptoms` may be out of date; read with them."""
    queues: tuple[QueueRow, ...] = ()
    schedules: tuple[ScheduleRow, ...] = ()
    """Those of the code by name, then added ones: the overdue, the paused, and the others by name."""
    more_schedules: bool = False
    """Whether more added schedules match than were wanted."""
    added_schedules: tuple[AddedSchedules, ...] = ()
    removed_schedules: tuple[str, ...] = ()
    """Those that are not in the store, though a living pool has them in its code. Read with `schedules` and `pools`."""
    throughput: Throughput | None = None
    times: tuple[TaskTimes, ...] = ()
    history: History | None = None
    tasks: TaskPage | None = None
    matching: int | None = None
    """Number of tasks that meet the conditions."""
    matching_capped: bool = False
    """Whether there may be more."""
    task: TaskDetail | None = None
    """None also if the task is not in the store."""
    namespaces: tuple[NamespaceRow, ...] = ()
    state: tuple[StateRow, ...] = ()
    audit: tuple[StateRow, ...] = ()
    audit_page: AuditPage | None = None
    found: tuple[TaskRow, ...] = ()
    known: KnownWords | None = None
    chosen: tuple[TaskRow, ...] = ()
    """Those that still exist, in the order of their ids in `Want`."""
    finished_steps: tuple[StepCount, ...] = ()
    """In the order in which they were first finished."""
    removable: Removable | None = None
    entry: StateRow | None = None
    """None also if the key does not exist."""
    truncated: tuple[str, ...] = ()
    """The parts, by field name, that hold less than there is, since reading them reached a limit of time or rows."""
    hidden: bool = False
    """Whether the monitor's `redaction` has hidden something."""
    read_seconds: float = field(default=0.0, compare=False)
    """How long the read took."""

    def totals(self) -> dict[str, int]:
        """Return the number of tasks by state, over all queues and names."""
        totals: dict[str, int] = {}
        for row in self.counts:
            totals[row.state] = totals.get(row.state, 0) + row.count
        return totals
