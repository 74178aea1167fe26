"""Debouncing: a spawn replaces the params of the task with the same name and key that has not begun, and moves its start.

The deadline moves too, so that no spawn is lost to it. The queue and the priority stay those of the first spawn.

Only the latest task of a name keeps its `debounce_key`, so finding it costs the same however many there were.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from dura.clock import FOREVER, add_seconds
from dura.records import TaskRef
from dura.reserved import DEBOUNCE_LOCK
from dura.states import SleepCause
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.new_task import RULE_COLUMNS, NewTask

_LATEST: Final = """
    SELECT t.task_id, t.last_attempt_run, t.terminal_at IS NULL AND t.first_started_at IS NULL AND t.attempts = 1,
           t.limit_key, t.debounce_until, t.deadline_at, r.sleep_cause, r.available_at
    FROM tasks t INDEXED BY tasks_debounced CROSS JOIN runs r ON r.run_id = t.last_attempt_run
    WHERE t.debounce_key = ? AND t.task_name = ?
"""

_MERGED: Final = ("params", "meta", *RULE_COLUMNS)
"""The columns that the latest spawn decides."""

_MERGED_WHEN_DUE: Final = tuple(column for column in _MERGED if column != "limit_only_running")
"""A task that is due already holds or awaits its slot in the way that `limit_only_running` has decided."""


def join(tx: Transaction, new: NewTask) -> TaskRef | None:
    """Let the task that has not begun stand for this spawn too. Returns None if there is none, and the key is free."""
    tx.lock_name(f"{DEBOUNCE_LOCK}{new.debounce_key}")
    latest = tx.locked_rows(_LATEST, (new.debounce_key, new.task_name), task=0)
    quiet, own_start = add_seconds(tx.now, new.debounce_seconds), _own_start(tx, new)
    for task_id, run_id, is_open, limit_key, until, deadline, cause, due_at in latest:
        is_delayed = cause == SleepCause.DELAY
        # A task that is due has a place under its limit, or waits for one, so that key can no longer change. Nor can its start.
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
    """The task to insert for the first spawn of a burst. It has no parent, whose cancellation would also drop the spawns of others."""
    return new._replace(
        debounce_key=None,
        not_before=max(add_seconds(tx.now, new.debounce_seconds), _own_start(tx, new)),
        parent_id=None,
        parent_step=None,
    )


def open_key(tx: Transaction, new: NewTask) -> None:
    """Let later spawns join a task that was just inserted."""
    tx.execute(
        "UPDATE tasks SET debounce_key = ?, debounce_until = ?, debounce_spawns = 1 WHERE task_id = ?",
        (new.debounce_key, add_seconds(tx.now, new.debounce_at_most), new.task_id),
    )


def _own_start(tx: Transaction, new: NewTask) -> str:
    """The end of the spawn's own delay; empty if it has none."""
    start = new.not_before or add_seconds(tx.now, new.delay_seconds)
    return start if start > tx.now else ""
