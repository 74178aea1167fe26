"""Whether the processes of workers are there."""

from __future__ import annotations

import os
import socket
from collections.abc import Collection
from pathlib import Path

from dura.store.lifecycle.holders import pool_number
from dura.store.queries.read_transaction import ReadTransaction


def presences(tx: ReadTransaction, worker_ids: Collection[str]) -> dict[str, str]:
    """Return for each worker of a store `alive`, `gone` or `unknown`."""
    pools = {worker_id: pool_number(worker_id) for worker_id in worker_ids}
    alive = tx.living({pool for pool in pools.values() if pool is not None})
    return {worker_id: _presence(worker_id, alive.get(pool or "")) for worker_id, pool in pools.items()}


def _presence(worker_id: str, pool_alive: bool | None) -> str:
    """Return `alive`, `gone` or `unknown`.

    If it is not known whether the pool is alive (None), the process is looked up: an id can be `host:pid:thread` with this host.
    """
    if pool_alive is not None:
        return "alive" if pool_alive else "gone"
    host, _, rest = worker_id.partition(":")
    pid = rest.partition(":")[0]
    if host != socket.gethostname() or not (pid.isascii() and pid.isdigit()) or int(pid) == 0:
        return "unknown"
    try:
        os.kill(int(pid), 0)
    except ProcessLookupError:
        return "gone"
    except PermissionError:
        return "alive"
    except OverflowError:
        return "unknown"
    return "gone" if _is_zombie(int(pid)) else "alive"


def _is_zombie(pid: int) -> bool:
    """Return whether the process has ended but its parent has not read its exit code; always False except on Linux."""
    try:
        status = Path(f"/proc/{pid}/stat").read_text("utf-8", "replace")
    except OSError:
        return False
    # The state follows the command's name, which is in parentheses and may hold anything.
    return status.rpartition(")")[2].split()[:1] == ["Z"]
