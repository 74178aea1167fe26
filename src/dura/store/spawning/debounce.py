"""Merges a burst of spawns into one task.

A task with the same name and debounce key takes a spawn while it has not started: it gets the new params, and
its start is postponed. Its deadline moves too, so that no spawn is lost to it. Only the latest task of a name
keeps its `debounce_key`, so the lookup stays fast.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

from dura.base.clock import FOREVER, add_seconds
from dura.base.reserved_names import DEBOUNCE_LOCK
from dura.base.states import SleepCause
from dura.db.transaction import Transaction
from dura.records import TaskRef
from dura.store.spawning.new_task import RULE_COLUMNS, NewTask

_DEBOUNCED: Final = """
    SELECT t.task_id, t.last_attempt_run, t.terminal_at IS NULL AND t.first_started_at IS NULL AND t.attempts = 1,
           t.limit_key, t.debounce_until, t.deadline_at, r.sleep_cause, r.available_at
    FROM tasks t INDEXED BY tasks_debounced CROSS JOIN runs r ON r.run_id = t.last_attempt_run
    WHERE t.debounce_key = ? AND t.task_name = ?
"""


def debounce(
    tx: Transaction, new: NewTask, insert: Callable[[Transaction, Sequence[NewTask]], None]
) -> TaskRef:
    """Merge a spawn into the unstarted task with its debounce key, or else insert the first task of a burst."""
    tx.lock_name(f"{DEBOUNCE_LOCK}{new.debounce_key}")
    latest = tx.locked_rows(_DEBOUNCED, (new.debounce_key, new.task_name), task=0)
    quiet = add_seconds(tx.now, new.debounce_seconds)
    own_start = new.not_before or add_seconds(tx.now, new.delay_seconds)
    for task_id, run_id, is_open, limit_key, until, deadline, cause, due_at in latest:
        is_delayed = cause == SleepCause.DELAY
        # A due task already holds or awaits a slot, so its start, its limit key and the kind of its limit must stay.
        fits = limit_key == new.limit_key and own_start <= tx.now < (deadline or FOREVER)
        if is_open and (is_delayed or fits):
            if deadline is None or new.deadline_seconds is None:
                deadline = None
            else:
                deadline = max(deadline, add_seconds(tx.now, new.deadline_seconds))
            rules = [each for each in RULE_COLUMNS if is_delayed or each != "limit_only_running"]
            columns = ("params", "defaults", "meta", "notice_of", *rules)
            tx.execute(
                f"UPDATE tasks SET {' = ?, '.join(columns)} = ?, "  # noqa: S608
                "deadline_at = ?, debounce_spawns = debounce_spawns + 1 WHERE task_id = ?",
                (*attrgetter(*columns)(new), deadline, task_id),
            )
            if is_delayed:
                start = min(
                    max(min(quiet, until), own_start if own_start > tx.now else ""), deadline or FOREVER
                )
                tx.execute("UPDATE runs SET available_at = ? WHERE run_id = ?", (start, run_id))
                tx.workers_to_wake += start < due_at
            return TaskRef(task_id=task_id, run_id=run_id, attempt=1, created=False)
        tx.execute("UPDATE tasks SET debounce_key = NULL WHERE task_id = ?", (task_id,))
    # The task is inserted at once, since this transaction's next spawn may merge into it. It has no parent,
    # because cancelling the parent would also drop the spawns of other callers.
    first = new._replace(
        debounce_key=None, not_before=max(quiet, own_start), parent_id=None, parent_step=None
    )
    insert(tx, [first])
    tx.execute(
        "UPDATE tasks SET debounce_key = ?, debounce_until = ?, debounce_spawns = 1 WHERE task_id = ?",
        (new.debounce_key, add_seconds(tx.now, new.debounce_at_most), new.task_id),
    )
    return TaskRef(task_id=new.task_id, run_id=new.last_attempt_run, attempt=1, created=True)
