"""Two periodic jobs that the pools of an application run: the cleaner and the pacer.

The cleaner deletes ended tasks whose retention has expired. It first checks for work with reads only. If there is
work, it takes a lease on the cleanup, so that other pools skip it. The lease only avoids duplicate work: two
concurrent cleanups do no harm.

The pacer keeps tasks from waiting for a rate limit that has unused capacity.
The calls that wait for one rate key form a queue (a "line"), in which each call has a reserved start time (a
"turn"). If a waiting task is cancelled, its turn goes unused and leaves a "gap". Turns can be dropped in many
ways and in any process, so the pacer polls the first turn (the "head") of each line. It examines a line only
if its head has changed, and writes only if there is a gap.

A deploy may also change a rate, and a step's rate is only known when the task's function runs. So a starting
pool wakes the first call of each line, which then requests its turn again ("asks again") with the new
numbers.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from inspect import signature
from typing import Any, Final

from dura.app.definitions.option_checks import MAX_RETENTION
from dura.app.task import Task
from dura.base.clock import FOREVER, add_seconds
from dura.base.log import logger_of
from dura.base.reserved_names import RATE_STEP
from dura.db.backend import PATIENCE
from dura.engine import DurableEngine
from dura.errors import DamagedValue, StoreError
from dura.store.maintenance import delete_expired
from dura.store.maintenance.delete_expired import PoolCleanup, pool_cleanup
from dura.store.maintenance.retention import Cutoffs, cutoff_of, stored_rules
from dura.store.scheduling import rate_limits
from dura.store.scheduling.rate_limits import Head

logger = logger_of("dura.app")

_MIN_WAIT_SECONDS: Final = 1.0
_MAX_WAIT_SECONDS: Final = 600.0
"""Maximum seconds between two checks for expired tasks. The usual interval is a tenth of the shortest retention."""

_LEASE_SECONDS: Final = 60.0

_LINES: Final = 500
"""Maximum number of rate-limit queues that one `Pacer.close_gaps` reads. The next call continues after them."""

_SOON_SECONDS: Final = 1.0
"""If a queue's first call starts within this many seconds, the pacer skips it: that call fixes the queue."""

_DEPLOY_SECONDS: Final = 300.0
"""Seconds after which a queue's first call is woken a second time to pick up a changed rate.

During a rolling deploy, a pool with the old code may have handled the first wake-up.
"""


class Cleaner:
    """Deletes the ended tasks of a store whose retention has expired.

    A task's own retention takes precedence. Otherwise `ttl` applies, or `failure_ttl` if the task failed. Tasks
    that are not in `task_names` are kept at least as long as their own application keeps them.
    """

    def __init__(
        self,
        engine: DurableEngine,
        ttl: timedelta | None,
        failure_ttl: timedelta | None = None,
        *,
        app: str = "",
        task_names: Collection[str] = (),
    ) -> None:
        self._engine = engine
        self._ttl, self._failure_ttl = ttl, failure_ttl or ttl
        self._app, self._task_names = app, task_names

    def turn(self, stopped: Callable[[], bool]) -> float:
        """Run one cleanup, unless there is nothing to delete or another pool holds the cleanup lease.

        Return the seconds until this should be called again. An exception from an overridden `cleanup`
        propagates, so that the pool reports it.
        """
        database = self._engine.database
        until = database.read(delete_expired.leased_until)
        now = database.now()
        # Ignore a lease that ends implausibly far in the future: it was taken before the clock was set
        # back.
        is_leased = now < until <= add_seconds(now, 2 * _LEASE_SECONDS)
        if not is_leased and self.has_work(stopped):
            self._clean(until, stopped)
        ttls = [self._ttl, self._failure_ttl]
        for rule in database.read(stored_rules).values():
            ttls += rule.retention, rule.failure_retention
        return max(
            min([_MAX_WAIT_SECONDS, *(ttl.total_seconds() / 10 for ttl in ttls if ttl)]), _MIN_WAIT_SECONDS
        )

    def has_work(self, stopped: Callable[[], bool] = bool) -> bool:
        """Whether there is anything to delete. This only reads, in short queries."""
        database = self._engine.database
        cutoffs, now = self._cutoffs(), database.now()
        scans = database.read(partial(delete_expired.plan, cutoffs=cutoffs, now=now))
        while scans:
            found, scans = database.read(partial(delete_expired.finds_tasks, scans=scans, cutoffs=cutoffs))
            if found or stopped():
                return found
        return database.read(partial(delete_expired.finds_others, cutoff=cutoffs.events, now=now))

    def clean(self, stopped: Callable[[], bool] = bool) -> int:
        """Delete expired tasks without taking the cleanup lease, and return how many were deleted.

        This calls `engine.cleanup` with the arguments that its signature accepts, since a subclass may
        override it to archive the tasks first. If the override raises an exception, nothing else deletes them.
        """
        own = PoolCleanup(path=self._engine.database.path, cutoffs=self._cutoffs(), stopped=stopped)
        method, ttl = self._engine.cleanup, self._ttl or MAX_RETENTION
        calls = [
            partial(method, ttl, stopped=stopped),
            partial(method, ttl=ttl, stopped=stopped),
            partial(method, ttl),
            partial(method, ttl=ttl),
        ]
        context = copy_context()
        context.run(pool_cleanup.set, own)
        context.run(next(filter(_fits, calls), method))
        return own.removed

    def _cutoffs(self) -> Cutoffs:
        rules, now = self._engine.database.read(stored_rules), self._engine.database.now()
        usual, failed = cutoff_of(self._ttl, now), cutoff_of(self._failure_ttl, now)
        return Cutoffs.of_pool(rules, now, usual, failed, self._app, self._task_names)

    def _clean(self, seen: str, stopped: Callable[[], bool]) -> None:
        database = self._engine.database
        held: str | None = None  # The end of this pool's lease, or "" if another pool has taken it.

        def must_stop() -> bool:
            # The lease is first taken here, because on a full disk, only the running cleanup has room to write.
            nonlocal held
            if stopped():
                return True
            if held is None or "" < held <= add_seconds(database.now(), _LEASE_SECONDS * 2 / 3):
                lease = partial(delete_expired.lease, seen=held or seen, seconds=_LEASE_SECONDS)
                held = database.write(lease, patience=PATIENCE) or ""
            return not held

        try:
            if removed := self.clean(must_stop):
                logger.info("removed %d tasks whose retention period had expired", removed)
        finally:
            # After an error too, or the next `turn` would skip the cleanup and count as a success.
            if held:
                with suppress(StoreError):
                    database.write(partial(delete_expired.lease, seen=held, seconds=0), patience=PATIENCE)


def _fits(call: partial[int]) -> bool:
    with suppress(TypeError, ValueError):
        signature(call.func).bind(*call.args, **call.keywords)
        return True
    return False


class Pacer:
    """Moves rate-limited calls to earlier start times when there is capacity. `tasks` are the pool's tasks."""

    def __init__(self, engine: DurableEngine, tasks: Mapping[str, Task[..., ..., Any]]) -> None:
        self._database, self._tasks = engine.database, tasks
        self._after = ""
        """Pagination cursor: the event name of the last rate-limit queue read, or "" to start from the beginning."""
        self._has_started = False
        self._settled: set[Head] = set()
        """The heads of the queues that had no gap in the previous full scan. They are skipped while unchanged."""
        self._settling: set[Head] = set()
        """The heads found without a gap in the current scan. This becomes `_settled` when the scan ends."""
        self._asks_at: dict[str, str] = {}
        """When to wake each queue's first call a second time (see `_DEPLOY_SECONDS`), by the queue's event name."""

    def close_gaps(self) -> float | None:
        """Check the next batch of rate-limit queues, and move waiting calls forward into unused capacity.

        Return the seconds after which another check may find more to do even if the store does not change, or
        None.
        """
        now = self._database.now()
        found = self._database.read_without_snapshot(
            partial(rate_limits.heads, after=self._after, most=_LINES)
        )
        soon = add_seconds(now, _SOON_SECONDS)
        intact = [head for head in found if isinstance(head.turn.at, str)]
        asking = [head for head in intact if head.turn.at > soon and self._has_to_ask(head, now)]
        again = []
        if asking:
            self._database.write(partial(rate_limits.ask_again, first=asking), patience=PATIENCE)
            again.append(0.0)
        for head in asking:
            if self._asks_at.pop(head.event, None) is None:
                self._asks_at[head.event] = add_seconds(now, _DEPLOY_SECONDS)
        for head in intact:
            if head in self._settled and head.turn.at > now:
                self._settling.add(head)
            elif not now < head.turn.at <= soon:
                # One damaged queue must not block the others. `dura check` reports the damage.
                with suppress(DamagedValue):
                    again += self._examine(head, now)
        if len(found) == _LINES:
            self._after = found[-1].event
        else:
            self._after, self._has_started = "", True
            self._settled, self._settling = self._settling, set()
        return min(again, default=None)

    def _has_to_ask(self, head: Head, now: str) -> bool:
        """Whether to wake a queue's first call, because this pool's code may declare a different rate for it."""
        task = self._tasks.get(head.task_name)
        if task is None or (self._has_started and self._asks_at.get(head.event, FOREVER) > now):
            return False
        rate, stored = task.definition.rate, head.turn.demand(head.key)
        return (
            head.turn.step != RATE_STEP or rate is None or stored is None or rate.demand(stored.key) != stored
        )

    def _examine(self, head: Head, now: str) -> list[float]:
        """Move the calls of one rate-limit queue forward if capacity before them is unused.

        Return a list with the seconds until the queue should be examined again, or an empty list if it need
        not be.
        """
        if (demand := head.turn.demand(head.key)) is None:
            return []
        plan = self._database.read(partial(rate_limits.plan_gap_closing, now=now, demand=demand))
        if plan.called or plan.moves:
            has_moved = self._database.write(partial(rate_limits.close_gap, demand=demand), patience=PATIENCE)
            return [0.0 if has_moved else demand.grace]
        if plan.is_settled:
            self._settling.add(head)
            return []
        return [demand.grace]
