"""Finds the programs that work on an older store, which an upgrade must not shut out.

The server cannot tell which of its sessions use a store. So this module asks for the locks of the pools, for
the heartbeats of the pools that have no lock, and for the leases of all other workers. A program that only
spawns tasks is not found. An upgrade costs it no effect: its next write raises `StoreTooNew`.
"""

from __future__ import annotations

from datetime import UTC, datetime
from time import monotonic, sleep
from typing import Final

from dura.clock import add_seconds, to_text
from dura.store.core.tables import ALL
from dura.store.core.upgrade import POLL_SECONDS, still_in_use
from dura.store.lifecycle.holders import lock_kind, pool_number
from dura.store.operations.registry.pools import SILENT_SECONDS, unended_pools
from dura.store.postgres import sessions
from dura.store.postgres.connection import ServerConnection

_MAX_WAIT_SECONDS: Final = 1.0
"""How long the server may take to notice that the process of a pool has ended."""

_LEASES: Final = """
    SELECT claimed_by, max(claim_expires_at) FROM runs WHERE state = 'running' AND claim_expires_at > ?
    GROUP BY claimed_by ORDER BY claimed_by
"""


def refuse_users(connection: ServerConnection, path: str, version: int) -> None:
    """Raise `StoreNeedsUpgrade` if a worker uses the store, whose schema must be first in `search_path`."""
    deadline = monotonic() + _MAX_WAIT_SECONDS
    while users := _users(connection, version):
        if monotonic() >= deadline:
            raise still_in_use(path, users)
        sleep(POLL_SECONDS)


def _users(connection: ServerConnection, version: int) -> list[str]:
    (seconds,) = connection.execute("SELECT extract(epoch FROM clock_timestamp())::float8").fetchone()
    now = to_text(datetime.fromtimestamp(seconds, UTC))
    held, has_pools = sessions.held_locks(connection), version >= ALL["dura_pools"].since
    users = []
    for pool in unended_pools(connection, None) if has_pools else ():
        if pool.lock_number is None:
            if (until := add_seconds(pool.seen_at, SILENT_SECONDS)) > now:
                users.append(f"{pool.description}, which count as alive until {_shown(until)}")
        elif not lock_kind(pool.lock_number) and int(pool.lock_number, 16) in held:
            users.append(pool.description)
    if users or held:
        return users or ["a pool of workers"]
    leases = dict(connection.execute(_LEASES, (now,)).fetchall())
    numbers = {number for worker in leases if (number := pool_number(worker))}
    locks = sessions.living(connection, numbers) if has_pools else {}
    return [
        f"the worker {worker}, whose lease ends at {_shown(until)}"
        for worker, until in leases.items()
        if locks.get(pool_number(worker) or "", True)
    ]


def _shown(time: str) -> str:
    return f"{datetime.fromisoformat(time):%Y-%m-%d %H:%M:%S} UTC"
