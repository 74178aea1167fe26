"""Gives the copy of a completed task the outcomes that a rerun from a step keeps.

A replay finds an outcome by its name, so workers need not know that a task is a copy. `rerun_plan.py` decides
what is kept.
"""

from __future__ import annotations

import json
from typing import Final

from dura.base.states import OutcomeKind
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import TaskNotFound
from dura.records.plans import RerunPlan
from dura.store import families, mailbox

_COLUMNS: Final = (
    "checkpoint_name, state, updated_at, kind, was, child_id, microseconds, given_by, slept_since, "
    "slept_until, failure_path, patched_by, series, number, handling, classes, unchecked, code, role"
)


def copy(tx: Transaction, plan: RerunPlan, copy_id: str) -> None:
    """Give a new task the outcomes that `plan` keeps, and the original's messages.

    The caller has locked the original and the shared children.

    Raises:
        TaskNotFound: A cleanup has removed the original or a shared child since the plan was made.
    """
    ids = {"old": plan.task.task_id, "new": copy_id}
    for task_id in (plan.task.task_id, *plan.children, *plan.children_of_steps):
        if families.member(tx.connection, task_id) is None:
            raise TaskNotFound.of(task_id)
    # The kept steps have used the original's defaults.
    tx.execute(
        "UPDATE tasks SET defaults = (SELECT defaults FROM tasks WHERE task_id = :old) WHERE task_id = :new",
        ids,
    )
    tx.execute("UPDATE tasks SET copied_from = :old WHERE task_id = :new", ids)
    # A cleanup keeps a task while an outcome of an unfinished task names it as a child.
    tx.executemany(
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, updated_at, kind, child_id) "
        "VALUES (?, ?, ?, ?, ?, ?)",
        [
            (copy_id, f"in a kept step: {child}", json.dumps(child), tx.now, OutcomeKind.STEP_SPAWN, child)
            for child in plan.children_of_steps
        ],
    )
    # A replay recognises a call by its params. Where the original has passed its own id, the copy passes its own.
    tx.execute(
        f"""
        INSERT INTO checkpoints (task_id, params, {_COLUMNS})
        SELECT :new, replace(COALESCE(c.params, (
            SELECT COALESCE(t.first_params, t.params) FROM tasks t WHERE t.task_id = c.child_id
        )), :old, :new), {_COLUMNS}
        FROM json_each(:names) one CROSS JOIN checkpoints c WHERE c.task_id = :old AND c.checkpoint_name = one.value
        ORDER BY one.key
        """,  # noqa: S608 - a constant
        ids | {"names": json.dumps(plan.copied)},
    )
    mailbox.hand_over(tx, plan.task.task_id, copy_id)
    tx.executemany(
        "DELETE FROM dura_messages WHERE task_id = ? AND number = ?",
        [(copy_id, each) for each in plan.replies],
    )
    tx.execute(
        """
        UPDATE dura_messages SET (read_at, step_name) = (
            SELECT read_at, step_name FROM dura_messages m WHERE m.task_id = :old AND m.number = dura_messages.number
        ) WHERE task_id = :new
        """,
        ids,
    )
    mailbox.give_back_dropped(tx, copy_id)


def copied_steps(connection: Connection, task_id: str) -> set[str]:
    """Return the names of the outcomes that a task has from its original. It has none unless it is such a copy."""
    rows = connection.execute(
        """
        SELECT c.checkpoint_name FROM tasks t CROSS JOIN checkpoints c ON c.task_id = t.task_id
        WHERE t.task_id = ? AND t.copied_from IS NOT NULL AND c.owner_run_id IS NULL AND c.updated_at <= t.enqueue_at
        """,
        (task_id,),
    )
    return {step for (step,) in rows.fetchall()}
