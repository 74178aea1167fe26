"""Debouncing, which merges a burst of spawns with the same task name and key into one task.

While that task has not started, each further spawn replaces its params and postpones its start. The deadline
moves too, so that no spawn is lost to it. The queue and the priority stay those of the first spawn.

Only the latest task of a name keeps its `debounce_key`, so the lookup does not slow down as tasks accumulate.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from dura.base.clock import FOREVER, add_seconds
from dura.base.reserved import DEBOUNCE_LOCK
from dura.base.states import SleepCause
from dura.db.transaction import Transaction
from dura.records import TaskRef
from dura.store.new_task import RULE_COLUMNS, NewTask

_LATEST: Final = """
    SELECT t.task_id, t.last_attempt_run, t.terminal_at IS NULL AND t.first_started_at IS NULL AND t.attempts = 1,
           t.limit_key, t.debounce_until, t.deadline_at, r.sleep_cause, r.available_at
    FROM tasks t INDEXED BY tasks_debounced CROSS JOIN runs r ON r.run_id = t.last_attempt_run
    WHERE t.debounce_key = ? AND t.task_name = ?
"""

_TASK_ID_COLUMN: Final = 0
"""Index of the task id in the rows of `_LATEST`."""

_MERGED: Final = ("params", "defaults", "meta", "notice_of", *RULE_COLUMNS)
"""The columns of `tasks` that each further spawn overwrites."""

_MERGED_WHEN_DUE: Final = tuple(column for column in _MERGED if column != "limit_only_running")
"""The columns to overwrite if the task is already due.

It then holds or awaits its slot according to `limit_only_running`, so that column must not change.
"""


def join(tx: Transaction, new: NewTask) -> TaskRef | None:
    """Merge a spawn into the unstarted task with the same debounce key, and return that task.

    If no task can take the spawn, free the key and return None.
    """
    tx.lock_name(f"{DEBOUNCE_LOCK}{new.debounce_key}")
    latest = tx.locked_rows(_LATEST, (new.debounce_key, new.task_name), task=_TASK_ID_COLUMN)
    quiet, own_start = add_seconds(tx.now, new.debounce_seconds), _own_start(tx, new)
    for task_id, run_id, is_open, limit_key, until, deadline, cause, due_at in latest:
        is_delayed = cause == SleepCause.DELAY
        # A due task already holds or awaits a slot of its limit, so neither its limit key nor its start time
        # can change.
        fits = limit_key == new.limit_key and not own_start and (deadline or FOREVER) > tx.now
        if is_open and (is_delayed or fits):
            if deadline is None or new.deadline_seconds is None:
                deadline = None
            else:
                deadline = max(deadline, add_seconds(tx.now, new.deadline_seconds))
            columns = _MERGED if is_delayed else _MERGED_WHEN_DUE
            tx.execute(
                f"UPDATE tasks SET {' = ?, '.join(columns)} = ?, deadline_at = ?, "  # noqa: S608 - constants
                "debounce_spawns = debounce_spawns + 1 WHERE task_id = ?",
                (*attrgetter(*columns)(new), deadline, task_id),
            )
            if is_delayed:
                start = min(max(min(quiet, until), own_start), deadline or FOREVER)
                tx.execute("UPDATE runs SET available_at = ? WHERE run_id = ?", (start, run_id))
                tx.workers_to_wake += start < due_at
            return TaskRef(task_id=task_id, run_id=run_id, attempt=1, created=False)
        tx.execute("UPDATE tasks SET debounce_key = NULL WHERE task_id = ?", (task_id,))
    return None


def as_first(tx: Transaction, new: NewTask) -> NewTask:
    """Return the task to insert for the first spawn of a burst.

    The task has no parent, because cancelling the parent would also drop the spawns of other callers.
    """
    return new._replace(
        debounce_key=None,
        not_before=max(add_seconds(tx.now, new.debounce_seconds), _own_start(tx, new)),
        parent_id=None,
        parent_step=None,
    )


def open_key(tx: Transaction, new: NewTask) -> None:
    """Store the debounce key of a newly inserted task, so that later spawns are merged into it."""
    tx.execute(
        "UPDATE tasks SET debounce_key = ?, debounce_until = ?, debounce_spawns = 1 WHERE task_id = ?",
        (new.debounce_key, add_seconds(tx.now, new.debounce_at_most), new.task_id),
    )


def _own_start(tx: Transaction, new: NewTask) -> str:
    """Return the start time that the spawn itself asks for, or an empty string if it has no delay."""
    start = new.not_before or add_seconds(tx.now, new.delay_seconds)
    return start if start > tx.now else ""
