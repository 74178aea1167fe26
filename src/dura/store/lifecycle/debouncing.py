"""Debouncing: a spawn replaces the params of the task with the same name and key that has not begun, and moves its start.

Only the latest task of a name keeps its `debounce_key`, so finding it costs the same however many there were.
"""

from __future__ import annotations

from typing import Final

from dura.clock import FOREVER, add_seconds
from dura.records import TaskRef
from dura.reserved import DEBOUNCE_LOCK
from dura.states import SleepCause
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.new_task import NewTask

_LATEST: Final = """
    SELECT t.task_id, t.last_attempt_run, t.terminal_at IS NULL AND t.first_started_at IS NULL AND t.attempts = 1,
           t.limit_key, t.debounce_until, t.deadline_at, r.sleep_cause
    FROM tasks t INDEXED BY tasks_debounced CROSS JOIN runs r ON r.run_id = t.last_attempt_run
    WHERE t.debounce_key = ? AND t.task_name = ?
"""


def join(tx: Transaction, new: NewTask) -> TaskRef | None:
    """Let the task that has not begun stand for this spawn too. Returns None if there is none, and the key is free."""
    tx.lock_name(f"{DEBOUNCE_LOCK}{new.debounce_key}")
    for task_id, run_id, is_open, limit_key, until, deadline, cause in tx.locked_rows(
        _LATEST, (new.debounce_key, new.task_name), task=0
    ):
        is_delayed = cause == SleepCause.DELAY
        # A task that is due has a place under its limit, or waits for one, so that key can no longer change.
        if is_open and (is_delayed or limit_key == new.limit_key):
            tx.execute(
                "UPDATE tasks SET params = ?, meta = ?, limit_key = ?, limit_count = ?, debounce_spawns = debounce_spawns + 1 WHERE task_id = ?",
                (new.params, new.meta, new.limit_key, new.limit_count, task_id),
            )
            if is_delayed:
                start = min(add_seconds(tx.now, new.debounce_seconds), until, deadline or FOREVER)
                tx.execute(
                    "UPDATE runs SET available_at = max(available_at, ?) WHERE run_id = ?", (start, run_id)
                )
            return TaskRef(task_id=task_id, run_id=run_id, attempt=1, created=False)
        tx.execute("UPDATE tasks SET debounce_key = NULL WHERE task_id = ?", (task_id,))
    return None


def as_first(new: NewTask) -> NewTask:
    """The task to insert for the first spawn of a burst. It has no parent, whose cancellation would also drop the spawns of others."""
    return new._replace(
        debounce_key=None,
        delay_seconds=max(new.delay_seconds, new.debounce_seconds),
        parent_id=None,
        parent_step=None,
    )


def open_key(tx: Transaction, new: NewTask) -> None:
    """Let later spawns join a task that was just inserted."""
    tx.execute(
        "UPDATE tasks SET debounce_key = ?, debounce_until = ?, debounce_spawns = 1 WHERE task_id = ?",
        (new.debounce_key, add_seconds(tx.now, new.debounce_at_most), new.task_id),
    )
