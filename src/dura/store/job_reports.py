"""Records the periodic jobs that keep failing, in the state namespace `dura.jobs`, with one entry per pool.

A supervisor has neither a row in `dura_pools` nor a lock that would show whether it is alive. So each process
renews its entry like a heartbeat, and an entry that is not renewed is ignored.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from dura.base.clock import add_seconds
from dura.base.reserved import StateNamespace
from dura.db import state
from dura.db.transaction import Transaction
from dura.store.pools import SILENT_SECONDS


class JobTrouble(NamedTuple):
    """A job that has been failing for `seconds`.

    If `error` is None, the job has instead shown no progress for that long.
    """

    name: str
    seconds: float
    error: str | None


def report(tx: Transaction, key: str, host: str, pid: int, troubles: Sequence[JobTrouble]) -> None:
    """Replace a pool's entry, or remove it if there are no troubles.

    This also removes the entries that other pools have not renewed for `SILENT_SECONDS`.
    """
    state.lock_key(tx, StateNamespace.JOBS)
    tx.execute(
        "DELETE FROM state WHERE namespace = ? AND (key = ? OR updated_at < ?)",
        (StateNamespace.JOBS, key, add_seconds(tx.now, -SILENT_SECONDS)),
    )
    if troubles:
        jobs = [
            {"name": name, "host": host, "pid": pid, "since": add_seconds(tx.now, -seconds), "error": error}
            for name, seconds, error in troubles
        ]
        state.put(tx, StateNamespace.JOBS, [(key, json.dumps(jobs))])
