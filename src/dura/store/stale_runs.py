"""Records workers that keep executing a run after losing its claim, so that the monitor can show them.

The state namespace `dura.stale` has the last such run of each worker.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from dura.base.reserved import StateNamespace
from dura.base.states import State
from dura.db import state
from dura.db.connection import Connection
from dura.db.damage import fetch
from dura.db.transaction import Transaction
from dura.records import ClaimedTask


def ended_claims(connection: Connection, tasks: Sequence[ClaimedTask]) -> list[tuple[ClaimedTask, bool]]:
    """Return the claimed tasks whose runs were reclaimed or cancelled, each with True if it was reclaimed."""
    rows = fetch(
        connection,
        "SELECT r.run_id, r.reclaims, r.state FROM json_each(?) pick CROSS JOIN runs r ON r.run_id = pick.value",
        (json.dumps([task.run_id for task in tasks]),),
    )
    reclaims = {row[0]: row[1] for row in rows}
    cancelled = {row[0] for row in rows if row[2] == State.CANCELLED}
    found = [(task, reclaims.get(task.run_id, task.reclaims) != task.reclaims) for task in tasks]
    return [(task, was_taken) for task, was_taken in found if was_taken or task.run_id in cancelled]


def report(tx: Transaction, entries: Mapping[str, object]) -> None:
    """Store these workers' entries in `dura.stale`, and remove the entries of workers whose pools have ended."""
    state.lock_key(tx, StateNamespace.STALE)
    pools = fetch(
        tx.connection, "SELECT workers FROM dura_pools WHERE stopped_at IS NULL AND missed_at IS NULL"
    )
    for worker_id, _ in state.items(tx.connection, StateNamespace.STALE):
        if not any(json.dumps(worker_id) in str(workers) for (workers,) in pools):
            state.delete(tx, StateNamespace.STALE, worker_id)
    state.put(tx, StateNamespace.STALE, [(worker, json.dumps(entry)) for worker, entry in entries.items()])
