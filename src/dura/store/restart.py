"""Implements `ctx.restart`, which begins a task anew without its stored steps.

A task that lives for months would otherwise have to read an ever longer history in each run.
"""

from __future__ import annotations

import re
from typing import Final

from dura.base.clock import add_seconds, seconds_between
from dura.base.ids import ID_LENGTH
from dura.base.states import State
from dura.db.transaction import Transaction
from dura.store import failed_calls, kept_effects, messages
from dura.store.held import require_held
from dura.store.limits import change_key
from dura.store.lookup import refuse_ending
from dura.store.settle import add_attempt
from dura.store.waking import IS_STEP_WAIT

_TASK_ID_COLUMN: Final = 0
"""Index of the task id in the rows that this module reads with `locked_rows`."""

_KEPT_RUNS: Final = 20
"""Number of recent runs that a restart keeps as history. Older completed runs are deleted."""

_ID: Final = re.compile(f"[0-9a-f]{{{ID_LENGTH}}}")


def restart(
    tx: Transaction, run_id: str, token: int, params: str | None, limit_key: str | None = None
) -> None:
    """Complete the caller's run, delete the task's steps, and add a new run.

    `params` (JSON) and `limit_key` replace those of the task, unless they are None.

    The task's `enqueue_at` is reset too, because cleanup keeps an event for as long as any task that is older
    than the event is live.
    """
    run = require_held(tx, run_id, token)
    refuse_ending(tx.connection, run.task_id)
    spawned_at, deadline = tx.execute(
        "SELECT enqueue_at, deadline_at FROM tasks WHERE task_id = ?", (run.task_id,)
    ).fetchone()
    if deadline is not None:
        deadline = add_seconds(tx.now, seconds_between(spawned_at, deadline))
    if params is not None and _ID.search(params):
        _keep_found_tasks(tx, run.task_id, params)
    kept_effects.across_restart(tx, run.task_id)
    tx.execute("DELETE FROM checkpoints WHERE task_id = ?", (run.task_id,))
    failed_calls.forget(tx, run.task_id)
    messages.forget_steps(tx, run.task_id)
    tx.execute(f"DELETE FROM waits WHERE task_id = ? AND {IS_STEP_WAIT}", (run.task_id,))  # noqa: S608 - a constant
    tx.execute(
        "UPDATE runs SET state = 'completed', completed_at = ?, result = 'null', claim_expires_at = NULL "
        "WHERE run_id = ?",
        (tx.now, run_id),
    )
    tx.execute(
        "DELETE FROM runs WHERE task_id = ? AND attempt <= ? AND state = 'completed'",
        (run.task_id, run.attempt - _KEPT_RUNS),
    )
    tx.execute(
        """
        UPDATE tasks SET first_params = CASE WHEN parent_id IS NOT NULL THEN COALESCE(first_params, params) END,
            params = COALESCE(?, params), enqueue_at = ?, first_started_at = NULL, deadline_at = ?,
                restarts = restarts + 1, owed = NULL, copied_from = NULL, begun_before_3 = NULL,
            max_attempts = max_attempts + 1, kept_times = NULL, earlier_calls = NULL, requeued_from = NULL
        WHERE task_id = ?
        """,
        (params, tx.now, deadline, run.task_id),
    )
    if params is not None:
        tx.execute(
            "UPDATE tasks SET defaults = NULL WHERE task_id = ? AND defaults IS NOT NULL", (run.task_id,)
        )
    if limit_key is not None:
        change_key(tx, run.task_id, limit_key)
    add_attempt(tx, run, State.RUNNING, tx.now)


def _keep_found_tasks(tx: Transaction, task_id: str, params: str) -> None:
    """Protect from cleanup the tasks that this task's spawns found by key, if their ids are in the new `params`.

    Until now, only the checkpoints that the restart deletes linked those tasks to this one.
    """
    found = tx.locked_rows(
        """
        SELECT t.task_id FROM checkpoints c CROSS JOIN tasks t ON t.task_id = c.child_id
        WHERE c.task_id = ? AND COALESCE(t.parent_id, '') != c.task_id
        """,
        (task_id,),
        task=_TASK_ID_COLUMN,
    )
    passed_on = [(task_id, each) for (each,) in found if each in params]
    tx.executemany("UPDATE tasks SET kept_for = ? WHERE task_id = ?", passed_on)
