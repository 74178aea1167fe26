"""Finds the programs that work on an older store, which an upgrade must not shut out.

The server cannot tell which of its sessions use a store. So this module asks for the locks of the pools, for
the heartbeats of the pools that have no lock, and for the leases of all other workers. A program that only
spawns tasks is not found. An upgrade costs it no effect: its next write raises `StoreTooNew`.
"""

from __future__ import annotations

from datetime import UTC, datetime
from time import monotonic, sleep
from typing import Final

from dura.base.clock import to_text
from dura.db.older_workers import lease_holders, unended_pools
from dura.db.postgres import sessions
from dura.db.postgres.connection import ServerConnection
from dura.db.tables import ALL
from dura.db.upgrade import POLL_SECONDS, still_in_use

_MAX_WAIT_SECONDS: Final = 1.0
"""How long the server may take to notice that the process of a pool has ended."""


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
    has_pools = version >= ALL["dura_pools"].since
    held = {f"{number:06x}" for number in sessions.held_locks(connection)}
    pools = [
        pool.description if pool.lock_number in held else pool.by_heartbeat(now)
        for pool in (unended_pools(connection, None) if has_pools else ())
    ]
    if any(pools) or held:
        return list(filter(None, pools)) or ["a pool of workers"]
    return lease_holders(
        connection, now, lambda numbers: sessions.living(connection, numbers) if has_pools else {}
    )
