"""Tracks whether a task's function may have been called, and so whether it may have undo steps to run.

Each claim counts as a call unless its worker says otherwise. The first claim stores its token in
`tasks.first_claim`. If that worker returns the run without calling the function, it stores 0, and the next
claim is the first one again. A worker that crashes says nothing, so its claim counts.

Any later claim stores NULL, which permanently counts as a call. The token cannot stay, since each attempt
numbers its claims from 1.
"""

from __future__ import annotations

from typing import Final

from dura.db.connection import Connection
from dura.db.transaction import Transaction

HAS_BEGUN: Final = "(t.first_started_at IS NOT NULL AND COALESCE(t.first_claim, 1) != 0)"
"""SQL for whether a worker may have called the function of the task `t`."""


def has_begun(connection: Connection, task_id: str) -> bool:
    """Return whether a worker may have called the task's function."""
    found = connection.execute(f"SELECT {HAS_BEGUN} FROM tasks t WHERE t.task_id = ?", (task_id,)).fetchone()  # noqa: S608 - a constant
    return bool(found and found[0])


def is_first_claim(connection: Connection, task_id: str, token: int | None) -> bool:
    """Return whether no other claim may have called the task's function."""
    sql = "SELECT 1 FROM tasks WHERE task_id = ? AND first_claim = ?"
    return bool(connection.execute(sql, (task_id, token)).fetchall())


def note_not_called(tx: Transaction, task_id: str, token: int | None) -> bool:
    """Record that a live claim ends without having called the task's function.

    Returns True if no earlier claim has called the function either.
    """
    return bool(
        tx.changes("UPDATE tasks SET first_claim = 0 WHERE task_id = ? AND first_claim = ?", (task_id, token))
    )
