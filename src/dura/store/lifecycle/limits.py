"""Limits per key: how many tasks with the same key may have begun and not ended.

A task takes one of its key's places when it first becomes due, and keeps it until it ends: also while it sleeps, and between attempts.
If no place is free, it sleeps on the event `dura.limit:KEY`, and the transaction that frees a place gives it to the task that has waited
longest. So pending runs can always be claimed, and claims know nothing of keys.

A task whose deadline has passed needs no place. Its next run only fails it.

A task with `limit_only_running` has a place only while it is pending or running. It gives the place up when it is parked and after each
attempt, and goes to the end of the line when it is due again. It needs a place after its deadline too, since it may have steps to undo;
`deadlines` ends it in the line.

The function of a cancelled task may hold its place a little longer (see `held_slots`).

Limits per queue are a matter of claims (see `claim`).
"""

from __future__ import annotations

from typing import Final

from dura.clock import FOREVER
from dura.reserved import LIMIT_EVENT, LIMIT_STEP, StateNamespace
from dura.states import State
from dura.store.core.connection import Connection
from dura.store.core.statement import with_fragments
from dura.store.core.transaction import Transaction

_FIRST_WAITING: Final = with_fragments("""
    SELECT t.task_id, t.limit_count, w.run_id, t.queue, t.task_name
    FROM waits w INDEXED BY waits_event_name CROSS JOIN tasks t ON t.task_id = w.task_id
    WHERE @of_event ORDER BY @wait_order LIMIT 1
""")

PLACE_TO_GIVE_UP: Final = "CASE WHEN limit_only_running = 1 AND has_place = 1 THEN limit_key END"
"""The key whose place a task frees when it stops running, as SQL about a row of `tasks`."""

IS_PLACE_WANTED: Final = f"""(t.limit_only_running IS NOT NULL AND (
    SELECT 1 FROM waits w WHERE w.event_name = '{LIMIT_EVENT}' || t.limit_key LIMIT 1) IS NOT NULL)"""  # noqa: S608 - a constant
"""`is_place_wanted` as SQL about the task `t`."""

HELD_FOR_KEY: Final = f"namespace = '{StateNamespace.SLOTS}' AND CASE WHEN json_valid(value) THEN json_extract(value, '$.limit_key') END"
"""The rows of `state` that hold places of a key, as SQL. A comparison with the key has to follow."""


def take_place(tx: Transaction, task_id: str) -> None:
    """Give a place to a task that has just become pending, or let it sleep until it gets one."""
    key, count, has_place, deadline, run_id, queue, name = tx.execute(
        "SELECT limit_key, limit_count, has_place, CASE WHEN limit_only_running IS NULL THEN deadline_at END, last_attempt_run, queue, "
        "task_name FROM tasks WHERE task_id = ?",
        (task_id,),
    ).fetchone()
    if has_place or key is None:
        return
    tx.lock_name(event := f"{LIMIT_EVENT}{key}")
    if deadline is not None and deadline <= tx.now:
        _stop_waiting(tx, task_id)
    elif tx.execute(_FIRST_WAITING, (event,)).fetchone() is None and _taken(tx, key) < count:
        tx.execute("UPDATE tasks SET has_place = 1 WHERE task_id = ?", (task_id,))
    else:
        tx.execute(
            "INSERT INTO waits (run_id, step_name, task_id, event_name) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING",
            (run_id, LIMIT_STEP, task_id, event),
        )
        tx.execute(
            "UPDATE runs SET state = 'sleeping', sleep_cause = 'event', wake_event = ?, available_at = ? WHERE run_id = ?",
            (event, deadline or FOREVER, run_id),
        )
        tx.execute("UPDATE tasks SET state = 'sleeping' WHERE task_id = ?", (task_id,))
        tx.count_transition(queue, name, State.PENDING, State.SLEEPING)


def free_place(tx: Transaction, task_id: str, key: str) -> None:
    """Take the place from a task that has ended or is parked, and pass it on."""
    tx.execute("UPDATE tasks SET has_place = NULL WHERE task_id = ?", (task_id,))
    fill_places(tx, key)


def fill_places(tx: Transaction, key: str) -> None:
    """Give the free places of a key to the tasks that have waited longest."""
    tx.lock_name(event := f"{LIMIT_EVENT}{key}")
    while first := tx.locked_rows(_FIRST_WAITING, (event,), task=0):
        [(next_id, count, run_id, queue, name)] = first
        if _taken(tx, key) >= count:
            return
        _stop_waiting(tx, next_id)
        tx.execute(
            "UPDATE runs SET state = 'pending', sleep_cause = NULL, wake_event = NULL, available_at = ? WHERE run_id = ?",
            (tx.now, run_id),
        )
        tx.execute("UPDATE tasks SET state = 'pending', has_place = 1 WHERE task_id = ?", (next_id,))
        tx.count_transition(queue, name, State.SLEEPING, State.PENDING)
        tx.workers_to_wake += 1


def change_key(tx: Transaction, task_id: str, key: str) -> None:
    """Give a task the key that its new arguments name. If that is another one, it frees its place."""
    (before,) = tx.execute("SELECT limit_key FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    if before not in (None, key):
        free_place(tx, task_id, before)
        tx.execute("UPDATE tasks SET limit_key = ? WHERE task_id = ?", (key, task_id))


def is_place_wanted(connection: Connection, task_id: str) -> bool:
    """Whether another task waits for the place that this one would give up if it were parked."""
    found = connection.execute(
        f"SELECT {IS_PLACE_WANTED} FROM tasks t WHERE t.task_id = ?",  # noqa: S608 - a constant
        (task_id,),
    ).fetchall()
    return bool(found and found[0][0])


def _stop_waiting(tx: Transaction, task_id: str) -> None:
    tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (task_id, LIMIT_STEP))


def _taken(tx: Transaction, key: str) -> int:
    found = tx.execute(
        f"""
        SELECT count(*) + (SELECT count(*) FROM state WHERE {HELD_FOR_KEY} = ?)
        FROM tasks INDEXED BY tasks_with_place WHERE limit_key = ? AND has_place = 1 AND terminal_at IS NULL
        """,  # noqa: S608 - a constant
        (key, key),
    )
    return int(found.fetchone()[0])
