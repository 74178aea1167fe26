"""The records of pools and their processes, and of what a running task reports through its pool."""

import json
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, Final, TypeGuard

from dura.base.clock import moment_or_never
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import raised_by_dura
from dura.records.constants import LOST_SECONDS

BLOCKED_SECONDS: Final = 5.0
"""How long an event loop may be blocked before that is a problem."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StackFrame:
    """A call that has not returned. The values of its variables are never stored."""

    path: str
    line: int
    function: str
    code: str
    """The text of that line. It is empty if the worker could not read it."""
    own: bool
    """True if the code belongs to your application, and not to a library or to Python."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepInProgress:
    """A step whose function is executing. Quick steps are not recorded."""

    step_name: str
    """The step's name. It is empty for the code between steps."""
    since: datetime | None
    """When the call began."""
    attempt: int | None = None
    """The number of this attempt of the step."""
    attempts: int | None = None
    """How many attempts the step has in all."""
    stack: tuple[StackFrame, ...] = ()
    """Where the step is, with the outermost call first.

    It is empty unless the step takes long, or an operator has asked for the stack.
    """
    stack_at: datetime | None = None
    """When that stack was taken."""
    sleep_seconds: float | None = None
    """If the step was in an `asyncio.sleep` at that time, the length of the sleep in seconds."""
    logged_at: datetime | None = None
    """When the task last logged a line during the step. This time is stored every 15 seconds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StaleRun:
    """A run that a living worker no longer holds, but may still be executing."""

    task_id: str
    name: str
    """The task's name."""
    was_taken: bool
    """True if the run's lease has expired or was released. False if its task was cancelled."""
    is_reported: bool = False
    """True if the pool has reported that the worker is still executing the run. If false, that is unknown."""
    renews: bool = False
    """True if the worker's pool renews its leases, so a longer lease would not have helped."""
    step_name: str = ""
    """The step that the worker is in. It is empty if that is unknown."""
    stack: tuple[StackFrame, ...] = ()
    """Where the worker was when its pool noticed the loss."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BlockedLoop:
    """An event loop that runs none of its async tasks, because one of them does not await anything."""

    since: datetime | None
    """Since when the loop has been blocked."""
    task_id: str | None
    """The task that blocks the loop, or None if the pool could not tell."""
    stack: tuple[StackFrame, ...]
    """Where the loop is blocked."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PoolRow:
    """The workers of one process, as they registered when they started."""

    pool_id: str
    """The id of this registration."""
    host: str
    pid: int
    version: str
    """The version of dura that the process runs."""
    presence: str
    """`alive`, `stopped` after a clean stop, `gone` if the process ended without a clean stop, or `unknown`."""
    worker_ids: tuple[str, ...]
    """The ids of its workers. Each worker runs one ordinary task at a time."""
    concurrency: int | None
    """How many async tasks it runs at once, or None if it runs none."""
    queues: tuple[str, ...] | None
    """The queues that it serves, or None if it serves all."""
    task_names: tuple[str, ...]
    async_names: tuple[str, ...]
    """The names of the async tasks among `task_names`."""
    schedules: tuple[str, ...]
    """The names of the schedules in its code."""
    started_at: datetime | None
    stopped_at: datetime | None
    """When the pool stopped cleanly."""
    blocked: BlockedLoop | None = None
    """While its event loop is blocked, a `BlockedLoop`. Otherwise None."""
    serving_error: str | None = None
    """While one of its `serving` hooks cannot open, the error of the latest try. Otherwise None."""
    serving_failed_at: datetime | None = None
    """Since when the hook has failed."""
    left_names: tuple[str, ...] = ()
    """The names of the tasks that it leaves to other pools until the hook opens."""
    lost_at: datetime | None = None
    """When the pool's process died, or None unless it ended without being asked to stop.

    The time is another pool's best estimate. For a pool without a lock, it is the time of the last heartbeat.
    """
    draining_at: datetime | None = None
    """When the pool stopped taking tasks, or was asked to."""

    def serves(self, queue: str) -> bool:
        """Whether it takes the tasks of a queue."""
        return self.queues is None or queue in self.queues


def living(pools: Iterable[PoolRow]) -> list[PoolRow]:
    """The pools that are not known to have ended."""
    return [pool for pool in pools if pool.presence in ("alive", "unknown")]


def taking_tasks(pools: Iterable[PoolRow]) -> list[PoolRow]:
    """The living pools that have not begun to stop."""
    return [pool for pool in living(pools) if pool.draining_at is None]


def last_to_end(pools: Iterable[PoolRow]) -> PoolRow | None:
    """Return the pool that was the last to take tasks.

    A pool that still takes tasks counts as the latest, and so does a pool that died at an unknown time.
    """
    never = datetime.max.replace(tzinfo=UTC)
    return max(
        pools, key=lambda pool: pool.stopped_at or pool.lost_at or pool.draining_at or never, default=None
    )


def lost_lately(pools: Iterable[PoolRow], now: datetime) -> list[PoolRow]:
    """One pool for each process that was lost within `LOST_SECONDS`, the earliest loss first."""
    lost = {
        (pool.lost_at, pool.host, pool.pid): pool
        for pool in pools
        if pool.lost_at and (now - pool.lost_at).total_seconds() < LOST_SECONDS
    }
    return [lost[key] for key in sorted(lost)]


@dataclass(frozen=True, kw_only=True, slots=True)
class MixedCode:
    """Two groups of living pools that take the same tasks with different code, or for different applications."""

    task_names: tuple[str, ...]
    earlier: tuple[PoolRow, ...]
    """The pools of the group that started first, the oldest first. Their code may be the newer one."""
    later: tuple[PoolRow, ...]
    """The pools of the other group, the oldest first."""
    apps: tuple[str, str] | None
    """The names of the two applications, or None if only the code differs."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RegisteredTask:
    """A task's definition, as registered by the newest pool that knows the task."""

    name: str
    queue: str
    """The queue that the task's definition gives it."""
    priority: int
    form: str | None
    """The form of the task's parameters as they are stored, as JSON text. It is None for a handler of the engine."""
    about: str
    """The first line of the function's docstring."""
    served: bool
    """True if a pool that knows the task is alive."""
    app: str | None = None
    """Where its application is imported from, as `MODULE:APP`, or None if that is unknown."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailingJob:
    """A periodic job that keeps failing in a pool or a supervisor, or that does not return."""

    name: str
    """The job's name, such as `cleaner`."""
    host: str
    pid: int
    since: datetime | None
    """When the job first failed, or last showed progress."""
    error: str | None
    """The type and message of its latest error, or None if the job does not return."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailingProcess:
    """A living process that fails nearly every attempt, while other processes complete such tasks."""

    host: str
    pid: int
    since: datetime | None
    """When the first of the counted attempts failed. All counts begin at this time."""
    failed: int
    """How many attempts have failed in the process."""
    completed: int
    """How many tasks the process has completed."""
    completed_by_others: int
    """How many tasks of the same names and queues were completed by processes that are not failing."""
    error: str
    """The type and message of its latest error."""


_LARGEST: Final = 1e15
"""The bound for the numbers in a progress report. Larger numbers and NaN make the report invalid."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Progress:
    """What a function has reported with `ctx.progress`."""

    done: float
    """How much is done, in the function's own unit."""
    total: float | None
    """How much there is in all, or None if the function does not know it."""
    note: str
    """The text that the function gave with the numbers."""
    at: datetime | None
    """When the function made the report."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Remaining:
    """What is left of several things that a run waits for."""

    kind: str
    """What the run waits for: `child`, `task`, `answer`, or `thing` for anything else."""
    count: int
    """How many of them are left."""
    total: int | None = None
    """For children, how many the step has spawned. Otherwise None."""


def progress_of(text: str | None) -> Progress | None:
    """Decode what a run has reported; None if that is nothing, or is damaged."""
    if text is None:
        return None
    try:
        found = json.loads(text)
    except raised_by_dura(ValueError, TypeError, RecursionError):
        return None
    if not isinstance(found, dict):
        return None
    done, total = found.get("done"), found.get("total")
    if not _is_number(done) or not (total is None or _is_number(total)):
        return None
    try:
        at = (moment := moment_or_never(found.get("at"))) and moment.astimezone(UTC)
    except raised_by_dura(ValueError, TypeError, OverflowError):
        at = None
    return Progress(done=done, total=total, note=str(found.get("note") or ""), at=at)


def _is_number(value: Any) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < _LARGEST
