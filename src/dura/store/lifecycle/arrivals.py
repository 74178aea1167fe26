"""Tasks that leave it to a worker to take the slots of their limits. That happens only on a server.

A transaction of the application would keep the lock of a key until it commits, and every worker that ends a task of the key would wait
for it. So a task that such a transaction spawns or wakes **arrives** instead: it is delayed by no time, and takes its slot when a claim
makes it due. Until then, later spawns of the key arrive too, so that they keep their order.

A task whose key the server may refuse also arrives when it is woken. The refusal then cannot fail the emit or the job that woke it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from dura.states import State
from dura.store.core.transaction import Transaction

_SAFE_KEY_BYTES: Final = 2000
"""Whether a longer key fits into an index depends on how well the server can compress it."""

_MOST_DUE: Final = 200

_SLEEPING: Final = """
    SELECT r.run_id, (SELECT limit_key FROM tasks WHERE task_id = r.task_id AND enqueue_at = r.available_at)
    FROM runs r INDEXED BY runs_sleeping WHERE r.state = 'sleeping' AND {} ORDER BY r.available_at, r.rowid
"""
"""Sleeping runs, with the keys of those that were spawned without a delay."""

_FIRST_DUE: Final = _SLEEPING.format("r.available_at <= ?") + f"LIMIT {_MOST_DUE}"

_UP_TO_RUN: Final = _SLEEPING.format("""(r.available_at, r.rowid) <= (
    (SELECT available_at FROM runs WHERE run_id = :run), (SELECT rowid FROM runs WHERE run_id = :run))""")


def arriving_keys(tx: Transaction, keys: Collection[str]) -> set[str]:
    """Those of the keys whose new tasks arrive. Long keys are left out, so that the spawn learns of a refusal."""
    safe = set(filter(_is_safe, keys))
    if tx.stays_open or not safe:
        return safe
    due = tx.execute(_FIRST_DUE, (tx.now,)).fetchall()
    return safe if len(due) == _MOST_DUE else safe & {key for _, key in due}


def arrives_when_woken(tx: Transaction, key: str) -> bool:
    """Whether a task of this key that becomes pending without a slot has to `arrive`."""
    return tx.stays_open or not _is_safe(key)


def arrive(tx: Transaction, task_id: str, run_id: str, queue: str, name: str) -> None:
    """Let a pending task sleep until the next claim."""
    tx.execute(
        "UPDATE runs SET state = 'sleeping', sleep_cause = 'delay', available_at = min(available_at, ?) WHERE run_id = ?",
        (tx.now, run_id),
    )
    tx.execute("UPDATE tasks SET state = 'sleeping' WHERE task_id = ?", (task_id,))
    tx.count_transition(queue, name, State.PENDING, State.SLEEPING)


def overtaking(tx: Transaction, keys: Mapping[str, str]) -> set[str]:
    """The due runs that would pass an earlier spawn of their key, which another transaction has locked.

    `keys` has the keys of the runs that the caller has locked, by the ids of the runs, the earliest first.
    """
    found, blocked = set(), set()
    for run_id, key in tx.execute(_UP_TO_RUN, {"run": list(keys)[-1]}).fetchall():
        if run_id not in keys:
            blocked.add(key)
        elif keys[run_id] in blocked:
            found.add(run_id)
    return found


def _is_safe(key: str) -> bool:
    return len(key.encode(errors="replace")) <= _SAFE_KEY_BYTES
