"""Stores which undo steps a task has registered, as rows of `dura_calls`.

A row is committed with the task's next outcome, spawn or wait, so it costs no commit of its own. It survives a
crash and a requeue, and a later replay only has to supply the step's function. The row of an `on_exit` step stops
being a registration once its block has been cleaned up. A restart forgets all undo steps.
"""

from __future__ import annotations

from typing import Final

from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.outcomes import UndoChanges, UndoKind

REGISTERED: Final = (
    "SELECT step_name, undo_kind FROM dura_calls WHERE task_id = ? AND undo_kind IS NOT NULL "
    "ORDER BY undo_position, step_name"
)


def registered(connection: Connection, task_id: str, kind: UndoKind | None = None) -> tuple[str, ...]:
    """Return the names of a task's undo steps, or of those of one kind, in the order of their registration."""
    rows = connection.execute(REGISTERED, (task_id,)).fetchall()
    return tuple(step for step, its_kind in rows if kind in (None, its_kind))


def note(tx: Transaction, task_id: str, changes: UndoChanges) -> None:
    """Store the changes to the undo steps of a task that the caller has locked."""
    for step, row in changes.added.items():
        tx.execute(
            """
            INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position) VALUES (?, ?, 0, ?, ?)
            ON CONFLICT (task_id, step_name) DO UPDATE SET
                undo_kind = excluded.undo_kind, undo_position = excluded.undo_position
            """,
            (task_id, step, row.kind, row.position),
        )
    for step in changes.removed:
        row_key = (task_id, step)
        if not tx.changes(
            "DELETE FROM dura_calls WHERE task_id = ? AND step_name = ? AND tried = 0", row_key
        ):
            tx.execute(
                "UPDATE dura_calls SET undo_kind = NULL, undo_position = NULL WHERE task_id = ? AND step_name = ?",
                row_key,
            )
