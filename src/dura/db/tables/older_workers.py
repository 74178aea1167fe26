"""Finds the workers that still use a store of an older format, and describes them for an upgrade's refusal.

The queries run before the migrations, so they use only the columns that their tables have always had.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.db.concurrency.pool_ids import is_pool_number, pool_number
from dura.db.connection import Connection
from dura.db.damaged_values import fetch

_SILENT_SECONDS: Final = 90.0
"""How long an older pool without a lock counts as alive after its last heartbeat."""

_POOLS: Final = """
    SELECT file, lock_number, seen_at, version, pid, host FROM dura_pools
    WHERE stopped_at IS NULL AND missed_at IS NULL ORDER BY rowid
"""

_LEASES: Final = """
    SELECT claimed_by, max(claim_expires_at) FROM runs
    WHERE state = 'running' AND claim_expires_at > ? AND claim_expires_at < '9999-13'
    GROUP BY claimed_by ORDER BY claimed_by
"""
"""Selects each worker that holds runs, with the end of its last lease. The upper bound skips damaged times."""


class UnendedPool(NamedTuple):
    """A pool that has neither stopped nor been found dead."""

    lock_number: str | None
    seen_at: str
    description: str

    def by_heartbeat(self, now: str) -> str | None:
        """Describe the pool if it has no lock, and has sent a heartbeat lately."""
        if self.lock_number is not None or self.seen_at < add_seconds(now, -_SILENT_SECONDS):
            return None
        until = _shown(add_seconds(self.seen_at, _SILENT_SECONDS))
        return f"{self.description}, which count as alive until {until}"


def unended_pools(connection: Connection, file: str | None) -> list[UnendedPool]:
    """Return the pools of a store that may be alive. `file` is its `file_name`, or None on a server."""
    return [
        UnendedPool(
            lock_number=str(lock) if is_pool_number(str(lock)) else None,
            seen_at=str(seen_at),
            description=f"the workers of dura {version} in process {pid} on {host}",
        )
        for its_file, lock, seen_at, version, pid, host in fetch(connection, _POOLS)
        if its_file == file
    ]


def lease_holders(
    connection: Connection, now: str, living: Callable[[set[str]], Mapping[str, bool]]
) -> list[str]:
    """Describe the workers that have an unexpired lease, unless `living` finds the lock of their pool free."""
    leases = {str(worker): str(until) for worker, until in fetch(connection, _LEASES, (now,))}
    locks = living({number for worker in leases if (number := pool_number(worker))})
    return [
        f"the worker {worker}, whose lease ends at {_shown(until)}"
        for worker, until in leases.items()
        if locks.get(pool_number(worker) or "", True)
    ]


def _shown(time: str) -> str:
    return f"{time[:19].replace('T', ' ')} UTC"
