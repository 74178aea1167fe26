"""Lets a task with a concurrency limit take its slot later, at a worker's claim. PostgreSQL only.

Taking a slot locks the limit's key. An application's transaction would hold that lock until it commits, and
block every worker that ends a task with the key. A task that such a transaction spawns or wakes therefore
becomes an **arrival**: it sleeps with a delay of zero, and takes its slot when a claim makes it due. Until
then, later spawns with the key become arrivals too, which keeps their order. Programs are told the state that
the claim will give a new task, since some read `sleeping` as "has reached its first wait".

A woken task also becomes an arrival if its key may be too long for PostgreSQL. A rejected key then cannot
fail the emit or the job that woke the task.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from dura.base.reserved import LIMIT_EVENT, StateNamespace
from dura.base.states import State
from dura.db.connection import Connection
from dura.db.tables import MAX_KEY_BYTES
from dura.db.transaction import Transaction

_MAX_DUE_RUNS: Final = 200

_MAX_COMPARED_RUNS: Final = 2_000

_SLEEPING: Final = """
    SELECT r.run_id, (SELECT limit_key FROM tasks WHERE task_id = r.task_id AND enqueue_at = r.available_at)
    FROM runs r INDEXED BY runs_sleeping WHERE r.state = 'sleeping' AND {} ORDER BY r.available_at, r.rowid
"""
"""Selects sleeping runs, each with its limit key if its task was spawned without a delay."""

_FIRST_DUE: Final = _SLEEPING.format("r.available_at <= ?") + f"LIMIT {_MAX_DUE_RUNS}"

_UP_TO_RUN: Final = _SLEEPING.format("""(r.available_at, r.rowid) <= (
    (SELECT available_at FROM runs WHERE run_id = :run), (SELECT rowid FROM runs WHERE run_id = :run))""")

IS_NEW_ARRIVAL: Final = (
    "(r.sleep_cause = 'delay' AND t.limit_key IS NOT NULL AND r.available_at = t.enqueue_at)"
)
"""SQL for whether the task `t`, with the run `r`, was spawned as an arrival and has not taken its slot yet."""

_WITH_FREE_SLOT: Final = f"""
    WITH asked AS MATERIALIZED (
        SELECT t.task_id, t.limit_key, r.available_at, r.rowid AS run_row, t.limit_count
            - (SELECT count(*) FROM tasks o INDEXED BY tasks_with_place
               WHERE o.limit_key = t.limit_key AND o.has_place = 1 AND o.terminal_at IS NULL)
            - (SELECT count(*) FROM state s WHERE namespace = '{StateNamespace.SLOTS}'
               AND CASE WHEN json_valid(s.value) THEN json_extract(s.value, '$.limit_key') = t.limit_key
               AND json_extract(s.value, '$.worker') != '' END) AS room
        FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
        CROSS JOIN runs r ON r.run_id = t.last_attempt_run
        WHERE (SELECT 1 FROM waits WHERE event_name = '{LIMIT_EVENT}' || t.limit_key LIMIT 1) IS NULL
    ), due AS MATERIALIZED (
        SELECT r.available_at, r.rowid AS run_row,
            (SELECT limit_key FROM tasks WHERE task_id = r.task_id AND enqueue_at = r.available_at) AS its_key
        FROM runs r INDEXED BY runs_sleeping WHERE r.state = 'sleeping' AND (r.available_at, r.rowid) <= (
            (SELECT max(available_at) FROM asked), (SELECT max(run_row) FROM asked))
        ORDER BY r.available_at, r.rowid LIMIT {_MAX_COMPARED_RUNS}
    )
    SELECT task_id FROM asked a WHERE CASE WHEN room > 0 THEN room > (
        SELECT count(*) FROM due d
        WHERE d.its_key = a.limit_key AND (d.available_at, d.run_row) < (a.available_at, a.run_row)) END
"""  # noqa: S608 - constants
"""Selects those of the given tasks whose limit key has no waiting task, and more free slots than earlier arrivals."""


def state_of_new_arrival(connection: Connection, task_id: str) -> str:
    """Return `pending` if a slot is left for the task after earlier spawns with its key, or else `sleeping`."""
    return states_of_new_arrivals(connection, [task_id])[task_id]


def states_of_new_arrivals(connection: Connection, ids: Sequence[str]) -> dict[str, str]:
    """Return the `state_of_new_arrival` of each task by its id, with at most one statement."""
    rows = connection.execute(_WITH_FREE_SLOT, (json.dumps(ids),)).fetchall() if ids else []
    return dict.fromkeys(ids, State.SLEEPING.value) | {task_id: State.PENDING.value for (task_id,) in rows}


def arriving_keys(tx: Transaction, keys: Collection[str]) -> set[str]:
    """Return the limit keys whose new tasks must be spawned as arrivals, which take their slots later.

    Overlong keys are left out, so that the spawn itself fails if PostgreSQL rejects the key.
    """
    safe = set(filter(_is_safe, keys))
    if tx.stays_open or not safe:
        return safe
    due = tx.execute(_FIRST_DUE, (tx.now,)).fetchall()
    return safe if len(due) == _MAX_DUE_RUNS else safe & {key for _, key in due}


def arrives_when_woken(tx: Transaction, key: str) -> bool:
    """Whether a woken task with this limit key must leave it to the next claim to take its slot."""
    return tx.stays_open or not _is_safe(key)


def arrive(tx: Transaction, task_id: str, run_id: str, queue: str, name: str) -> None:
    """Put a pending task to sleep until the next claim, which then takes the task's slot for it."""
    tx.execute(
        "UPDATE runs SET state = 'sleeping', sleep_cause = 'delay', available_at = min(available_at, ?) "
        "WHERE run_id = ?",
        (tx.now, run_id),
    )
    tx.execute("UPDATE tasks SET state = 'sleeping' WHERE task_id = ?", (task_id,))
    tx.count_transition(queue, name, State.PENDING, State.SLEEPING)


def overtaking(tx: Transaction, keys: Mapping[str, str]) -> set[str]:
    """Return the due runs that would overtake an earlier run with their limit key that is locked elsewhere.

    `keys` maps the id of each run that the caller has locked to its limit key, earliest run first.
    """
    found, blocked = set(), set()
    for run_id, key in tx.execute(_UP_TO_RUN, {"run": list(keys)[-1]}).fetchall():
        if run_id not in keys:
            blocked.add(key)
        elif keys[run_id] in blocked:
            found.add(run_id)
    return found


def _is_safe(key: str) -> bool:
    return len(key.encode(errors="replace")) <= MAX_KEY_BYTES
