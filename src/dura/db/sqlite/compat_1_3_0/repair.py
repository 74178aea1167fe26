"""Repairs tasks in a file of dura 1.3.0 whose rows disagree with the rows of their runs.

That release let a worker that had lost its claim finish or suspend the run of an earlier attempt. So a task's
latest run may not have the highest attempt number, or may be in a different state than the task.
"""

from dura.base.ids import new_id
from dura.base.states import LIVE, State
from dura.db.damaged_values import any_text
from dura.db.transaction import Transaction

_DISAGREEING = """
    SELECT t.rowid, t.state FROM tasks t LEFT JOIN runs r ON r.run_id = t.last_attempt_run
    WHERE r.run_id IS NULL OR r.state != t.state OR r.attempt != t.attempts OR EXISTS (
        SELECT 1 FROM runs o WHERE o.task_id = t.task_id AND o.run_id != r.run_id AND o.attempt >= r.attempt)
"""

_LATEST = """
    SELECT rowid, state FROM runs WHERE task_id = (SELECT task_id FROM tasks WHERE rowid = :task)
    AND (state IN ('pending', 'running', 'sleeping') OR :state NOT IN ('pending', 'running', 'sleeping'))
    ORDER BY state = :state DESC, (completed_at IS NOT NULL AND :state = 'completed') DESC, attempt DESC, rowid
"""
"""Selects a task's latest run first: an unfinished run if the task is unfinished, else the run that ended it."""


def reconcile(tx: Transaction) -> int:
    """Make every task agree with its latest run, and return the number of tasks that disagreed.

    A finished task keeps its state, and the run that finished it becomes its latest run. An unfinished task
    continues with an unfinished run, or with a new run if it has none. The latest run is renumbered if it
    does not have the highest attempt number. A task with an invalid state is marked as failed.
    """
    with any_text(tx.connection):
        tasks = tx.execute(_DISAGREEING).fetchall()
        for task, state in tasks:
            _reconcile(tx, task, state if state in list(State) else State.FAILED)
    return len(tasks)


def _reconcile(tx: Transaction, task: int, state: str) -> None:
    runs = tx.execute(_LATEST, {"task": task, "state": state}).fetchall()
    if not runs:
        runs = tx.execute(
            "INSERT INTO runs (run_id, task_id, attempt, state, available_at) "
            "SELECT ?, task_id, 1, ?, ? FROM tasks WHERE rowid = ? RETURNING rowid, state",
            (new_id(), State.PENDING if state in LIVE else state, tx.now, task),
        ).fetchall()
    run, state_of_run = runs[0]
    values = {"state": state_of_run if state in LIVE else state, "now": tx.now, "task": task, "run": run}
    tx.execute(
        """
        UPDATE runs SET state = :state, attempt = (
                SELECT max(o.attempt + (o.rowid != :run)) FROM runs o WHERE o.task_id = runs.task_id),
            completed_at = CASE WHEN :state = 'completed' THEN COALESCE(completed_at, :now) ELSE completed_at END,
            result = CASE WHEN :state = 'completed' THEN
                COALESCE(result, (SELECT completed_payload FROM tasks WHERE rowid = :task), 'null') ELSE result END,
            failed_at = CASE WHEN :state = 'failed' THEN COALESCE(failed_at, :now) ELSE failed_at END,
            failure_reason = CASE WHEN :state = 'failed' THEN COALESCE(failure_reason, 'null') ELSE failure_reason END
        WHERE rowid = :run
        """,
        values,
    )
    tx.execute(
        """
        UPDATE tasks SET state = :state,
            (attempts, last_attempt_run) = (SELECT attempt, run_id FROM runs WHERE rowid = :run),
            terminal_at = CASE WHEN :state = 'failed' THEN COALESCE(terminal_at, :now) ELSE terminal_at END
        WHERE rowid = :task
        """,
        values,
    )
