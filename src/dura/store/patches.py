"""Stores which version of the code took the new branch of a `ctx.patched` call.

`app/running/patching.py` decides what follows from that.
"""

from __future__ import annotations

from dura.db.transaction import Transaction
from dura.records.outcomes import Stored, of_write
from dura.store import outcomes


def keep_true(tx: Transaction, *, task_id: str, step: str, run_id: str, code: str) -> Stored:
    """Store that a `ctx.patched` call returned True, with the fingerprint of the calling code.

    The caller must have checked its claim.
    """
    outcomes.write(tx, task_id, step, outcome := of_write(returned=True), run_id)
    tx.execute(
        "UPDATE checkpoints SET patched_by = ? WHERE task_id = ? AND checkpoint_name = ?",
        (code, task_id, step),
    )
    return outcome
