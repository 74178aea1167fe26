"""Records the failed calls of steps in `dura_failed_calls`, as a history for people to read.

A run reads them only to find where a requeued task had failed. A call is recorded in the transaction that
counts its failure, or that stores its step's outcome.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dura.db.transaction import Transaction

MAX_CALLS_PER_STEP: Final = 20
"""Maximum number of failed calls kept per step: the first, which often names the cause, and the latest ones."""

MAX_CALLS_PER_TASK: Final = 200
"""Maximum number of failed calls kept per task. The oldest are deleted first."""

_LAST_POSITION: Final = 2**62
"""Upper bound for a valid `position`. Larger values are damaged, and are ignored so that inserts still work."""


class Failure(NamedTuple):
    """A call of a step's function that has raised an exception or overrun its timeout."""

    step: str
    """The step's name in `dura_calls`."""
    number: int
    began_at: str
    ended_at: str
    error: str
    """The error as JSON, with `type`, `message` and `traceback`."""


def record(tx: Transaction, task_id: str, run_id: str, call: Failure) -> None:
    """Record a failed call of a task that the caller has locked. Recording the same call again has no effect."""
    added = tx.execute(
        """
        INSERT INTO dura_failed_calls (task_id, position, run_id, step_name, number, began_at, ended_at, error)
        VALUES (?, (SELECT COALESCE(MAX(position), 0) + 1 FROM dura_failed_calls WHERE task_id = ? AND position < ?),
                ?, ?, ?, ?, ?, ?)
        ON CONFLICT DO NOTHING RETURNING position
        """,
        (task_id, task_id, _LAST_POSITION, run_id, *call),
    ).fetchall()
    if added and added[0][0] > MAX_CALLS_PER_STEP:
        _trim(tx, task_id, call.step)


def rewind(tx: Transaction, task_id: str) -> None:
    """Mark a task's failed calls as no longer showing its progress, because it restarts from an earlier step."""
    tx.execute("UPDATE dura_failed_calls SET rewound = 1 WHERE task_id = ?", (task_id,))


def forget(tx: Transaction, task_id: str) -> None:
    """Delete all recorded failed calls of a task."""
    tx.execute("DELETE FROM dura_failed_calls WHERE task_id = ?", (task_id,))


def _trim(tx: Transaction, task_id: str, step: str) -> None:
    rows = tx.execute(
        "SELECT position, step_name = ? FROM dura_failed_calls WHERE task_id = ? ORDER BY position",
        (step, task_id),
    ).fetchall()
    of_step = [position for position, is_same_step in rows if is_same_step]
    surplus = of_step[1 : 1 - MAX_CALLS_PER_STEP]
    surplus += [position for position, _ in rows if position not in surplus][:-MAX_CALLS_PER_TASK]
    for position in surplus:
        tx.execute("DELETE FROM dura_failed_calls WHERE task_id = ? AND position = ?", (task_id, position))
