"""Whether a task that was to undo its steps has called none of its undo steps, so that it can resume instead.

A task's `ending` begins as intact. The run that undoes its steps commits the end of that before it calls the first
one, so neither a crash nor a stop can hide a call.
"""

from __future__ import annotations

from dura.records.outcomes import Ending
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.failure_reasons import steps_under
from dura.store.lifecycle.lookup import readable
from dura.store.lifecycle.transitions import change_ending


def note_undo_begins(tx: Transaction, task_id: str) -> None:
    """Record that an undo step of a task may be called from now on. The caller holds the task's run."""
    change_ending(tx, task_id, is_intact=False)


def objection_to_resuming(connection: Connection, task_id: str) -> str | None:
    """Return why a task cannot resume in place of undoing its steps; None if it can."""
    row = connection.execute("SELECT ending, owed FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    if row is None or row[0] is None:
        return None
    ending, owed = Ending.read(row[0]), steps_under(readable(row[1]), "steps")
    instead = "A plain requeue lets it undo its steps"
    if ending.is_undone:
        return "its steps were undone. A plain requeue begins it from scratch"
    if ending.is_cancelled:
        return f"it was cancelled, so it does not resume. {instead}"
    # The step of an `on_exit` may have run before the task failed.
    ended = connection.execute("SELECT checkpoint_name FROM checkpoints WHERE task_id = ?", (task_id,))
    if not ending.is_intact or any(step in owed for (step,) in ended.fetchall()):
        return f"one of its undo steps may have been called. {instead}"
    return None
