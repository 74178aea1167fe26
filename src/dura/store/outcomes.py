"""The stored outcomes of steps: rows of `checkpoints`, written and read without any check of the caller."""

from __future__ import annotations

from typing import Final, NamedTuple

from dura.store.connection import Connection
from dura.store.transaction import Transaction

POLL_EVENT: Final = "dura.poll"
"""What a step waits for that asks again and again until it has an outcome. Nothing emits it. The step keeps one row in `waits`."""

LIMIT_STEP: Final = "dura.limit"
LIMIT_EVENT: Final = "dura.limit:"
"""The step of a task that waits for a place under its limit, and the beginning of its event. The key follows (see `limits`)."""


class Stored(NamedTuple):
    """A step's stored result."""

    value: str | None
    """JSON; None for a wait that timed out."""
    renew_at: str = ""
    """When the lease of the caller's claim has to be renewed, if that is known."""


def peek(connection: Connection, task_id: str, step: str) -> Stored | None:
    """The step's result, if it has one."""
    row = connection.execute(
        "SELECT state FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?", (task_id, step)
    ).fetchone()
    return None if row is None else Stored(row[0])


def write(tx: Transaction, task_id: str, step: str, value: str | None, run_id: str | None) -> None:
    """Insert the checkpoint; one that exists stays as it is."""
    tx.execute(
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, owner_run_id, updated_at) VALUES (?, ?, ?, ?, ?) "
        "ON CONFLICT (task_id, checkpoint_name) DO NOTHING",
        (task_id, step, value, run_id, tx.now),
    )
