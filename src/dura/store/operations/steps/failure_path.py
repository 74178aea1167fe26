"""The column `checkpoints.failure_path`, which keeps later attempts from taking the calls of a failed one for their own."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dura.store.core.transaction import Transaction


def mark(tx: Transaction, task_id: str, marks: Mapping[str, str]) -> None:
    """Set the column (JSON) of some outcomes, by their steps."""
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
