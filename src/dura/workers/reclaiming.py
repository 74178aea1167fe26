"""Decides which expired leases a pool leaves alone, so that a laptop that wakes does not run a step twice.

The decision is made in the transaction that would reclaim the runs, so it does not matter which thread wakes
first.

- A pool that renews leases never reclaims a run that it is executing. It renews the lease instead.
- A lease also expires when the whole machine sleeps, or when the clock is set forward. Its holder has then
  had no chance to renew it. So for a few seconds after a gap in the store's time, a pool leaves the runs of
  other living pools alone. A pool's start counts as a gap, since it may have been started by the waking. A
  frozen pool does not use those seconds, and loses its runs after them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from time import monotonic
from typing import Final

from dura.base.clock import seconds_between
from dura.base.locks import Lock
from dura.db.transaction import Transaction
from dura.records import ClaimedTask
from dura.store.deaths import ExpiredLease
from dura.store.held import renew_lease
from dura.store.pools import workers_of_applications

_MAX_AWAKE_INTERVAL_SECONDS: Final = 2.0
"""At most this many seconds between two calls of `observe_time` count as time awake.

On some systems, the monotonic clock keeps running while the machine sleeps.
"""

_DRIFT: Final = 1.0
"""The store's time has a gap if it has advanced by this many seconds more than the time that the pool was
awake."""

_RENEWAL_SECONDS: Final = 5.0
"""How long other pools get to renew their leases after a gap, unless this pool's own leases are shorter."""

_RENEWAL_SECONDS_ON_SERVER: Final = 15.0
"""Seconds that other pools get to renew their leases after a time jump on PostgreSQL.

A pool reads the server's time only every ten seconds, so it may notice the jump that late.
"""


class Reclaiming:
    """Detects jumps in the store's time, and decides which expired leases one pool must not reclaim.

    `held` returns the runs whose leases the pool renews. It is None if the pool renews no leases.
    """

    def __init__(
        self, lease_seconds: float, held: Callable[[], Sequence[ClaimedTask]] | None, *, on_server: bool
    ) -> None:
        self._lease_seconds, self._held = lease_seconds, held
        self._renewal_seconds = min(
            _RENEWAL_SECONDS_ON_SERVER if on_server else _RENEWAL_SECONDS, lease_seconds
        )
        self._lock = Lock()
        self._seen, self._seen_at = "", monotonic()
        """The store's time and the monotonic time at the last call of `observe_time`."""
        self._awake = 0.0
        """For how many seconds the pool has been awake."""
        self._waits_until = 0.0
        """The value of `_awake` at which the other pools' time to renew their leases after the last gap is
        over."""
        self._spared_until: dict[ExpiredLease, float] = {}
        """The value of `_waits_until` when each lease was first spared, so that later gaps cannot protect it
        for ever."""

    def observe_time(self, now: str) -> None:
        """Record the store's time, and detect whether it has jumped. Call this about once a second."""
        with self._lock:
            before, self._seen_at = self._seen_at, monotonic()
            awake = min(self._seen_at - before, _MAX_AWAKE_INTERVAL_SECONDS)
            self._awake += awake
            if not self._seen or seconds_between(self._seen, now) > awake + _DRIFT:
                self._waits_until = self._awake + self._renewal_seconds
            elif self._awake >= self._waits_until:
                self._spared_until.clear()
            self._seen = now

    def spare(self, tx: Transaction, expired: Sequence[ExpiredLease]) -> Collection[str]:
        """Renew the expired leases that belong to this pool.

        Returns the ids of all runs that must not be reclaimed now.
        """
        self.observe_time(tx.now)
        tokens = [(task.run_id, task.claim_token) for task in self._held()] if self._held else []
        run_ids = {lease.run_id for lease in expired}
        spared = {
            run_id
            for run_id, token in tokens
            if run_id in run_ids and token is not None and renew_lease(tx, run_id, token, self._lease_seconds)
        }
        if self._awake < self._waits_until:
            living = workers_of_applications(tx.connection)
            spared.update(
                lease.run_id
                for lease in expired
                if lease.worker_id in living
                and self._awake < self._spared_until.setdefault(lease, self._waits_until)
            )
        return spared
