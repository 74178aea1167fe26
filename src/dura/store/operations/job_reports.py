"""The state namespace `dura.jobs`: the periodic jobs that keep failing, in one entry for each pool.

A supervisor has neither a row in `dura_pools` nor a lock. So a process renews its entry like a heartbeat, and
an entry that is not renewed does not count.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from dura.clock import add_seconds
from dura.reserved import StateNamespace
from dura.store.core import state
from dura.store.core.transaction import Transaction
from dura.store.operations.pools import SILENT_SECONDS


class JobTrouble(NamedTuple):
    """A job that has failed for so many seconds, or that has shown no progress if there is no `error`."""

    name: str
    seconds: float
    error: str | None


def report(tx: Transaction, key: str, host: str, pid: int, troubles: Sequence[JobTrouble]) -> None:
    """Replace a pool's entry, or remove it if there are no troubles. Also remove those of silent pools."""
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
