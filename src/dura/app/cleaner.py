"""The cleaner: applies the retention of an application. Every pool of such an application has one.

It looks for work without writing. If there is some, it takes a lease on the cleanup, so that the other pools leave it alone. The lease
only saves work: two cleanups at once do no harm.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Final

from dura.clock import add_seconds
from dura.engine import DurableEngine
from dura.log import logger_of
from dura.store.upkeep import retention
from dura.workers.takeover import PATIENCE

logger = logger_of("dura.app")

_SHORTEST_WAIT: Final = 1.0
_LONGEST_WAIT: Final = 600.0
"""Seconds between two looks. Within these bounds, it is a tenth of the retention."""

_LEASE_SECONDS: Final = 60.0


class Cleaner:
    """Removes the tasks of a store that ended longer ago than `ttl`."""

    def __init__(self, engine: DurableEngine, ttl: timedelta) -> None:
        self._engine = engine
        self._ttl = ttl

    def turn(self, stopped: Callable[[], bool]) -> float:
        """Clean up, unless there is nothing to remove or another pool is at it. Returns the seconds until the next turn."""
        database = self._engine.database
        until = database.read(retention.leased_until)
        now = database.now()
        # A lease that ends even later is from before the clock was set back.
        is_leased = now < until <= add_seconds(now, 2 * _LEASE_SECONDS)
        if not is_leased and self.has_work(stopped):
            self._clean(until, stopped)
        return min(max(self._ttl.total_seconds() / 10, _SHORTEST_WAIT), _LONGEST_WAIT)

    def has_work(self, stopped: Callable[[], bool] = bool) -> bool:
        """Whether a cleanup would remove something. It only reads, in short queries."""
        database = self._engine.database
        now = database.now()
        cutoff = add_seconds(now, -self._ttl.total_seconds())
        place: retention.Place | None = retention.START
        while place is not None:
            found, place = database.read(partial(retention.finds_tasks, cutoff=cutoff, after=place))
            if found or stopped():
                return found
        return database.read(partial(retention.finds_others, cutoff=cutoff, now=now))

    def _clean(self, seen: str, stopped: Callable[[], bool]) -> None:
        database, held, renew_at = self._engine.database, seen, 0.0
        is_lost = False

        def must_stop() -> bool:
            nonlocal held, renew_at, is_lost
            if not stopped() and (not renew_at or database.stopwatch() >= renew_at):
                lease = partial(retention.lease, seen=held, seconds=_LEASE_SECONDS)
                held = database.write(lease, patience=PATIENCE) or ""
                is_lost, renew_at = not held, database.stopwatch() + _LEASE_SECONDS / 3
            return is_lost or stopped()

        removed = self._engine.cleanup(self._ttl, stopped=must_stop)
        if held and not stopped():
            database.write(partial(retention.lease, seen=held, seconds=0), patience=PATIENCE)
        if removed:
            logger.info("removed %d tasks that ended more than %s ago", removed, self._ttl)
