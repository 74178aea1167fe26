"""Marks the stored writes of a failed attempt that the next attempt has to make again.

The marks are in `checkpoints.failure_path`. `app/running/failure_path.py` has the rules and an example.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dura.db.transaction import Transaction


def mark(tx: Transaction, task_id: str, marks: Mapping[str, str]) -> None:
    """Set `checkpoints.failure_path` for some of a task's outcomes. `marks` maps step names to JSON values."""
    for step, value in marks.items():
        tx.execute(
            "UPDATE checkpoints SET failure_path = ? WHERE task_id = ? AND checkpoint_name = ?",
            (value, task_id, step),
        )


def delete_marked(tx: Transaction, task_id: str, steps: Iterable[str]) -> None:
    """Delete the outcomes of these steps, unless they were stored again since they were marked."""
    for step in steps:
        tx.execute(
            "DELETE FROM checkpoints WHERE task_id = ? AND checkpoint_name = ? AND failure_path IS NOT NULL",
            (task_id, step),
        )
