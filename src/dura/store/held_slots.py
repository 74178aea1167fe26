"""Keeps a task's concurrency slot taken while its function still executes after the task has ended.

Nothing can stop a thread. So if a running task with a slot of a limit is cancelled, a row in the state
namespace `dura.slots` keeps holding the slot (see `limits`). A scheduled task gets such a row too, also at
its deadline or timeout, so that its schedule does not start the next task beside it. The row belongs to the
function call, not to the task, which may be requeued or removed meanwhile.

The worker frees the slot when the function returns. Any pool frees it when the worker's process has ended, or
when the row is ten seconds old. A supervised process renews its rows, since it can be replaced
(`workers/maintenance/slot_keeper.py`).

A child that is cancelled, or has no context and misses its deadline, gets a second row, without a limit.
The undo steps of its ancestors wait for it. Every pool renews these rows for as long as the function executes.

Only the workers of pools hold slots in this way. A program that claims runs itself never reports that it has
stopped.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.reserved import LIMIT_EVENT, StateNamespace
from dura.db import state
from dura.db.connection import Connection
from dura.db.damage import fetch
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura
from dura.store.holders import pool_number
from dura.store.limits import fill_slots
from dura.store.waking import wake_undoing_ancestors

HELD_SECONDS: Final = 10.0
"""How long a slot is held at most, unless it is renewed."""


class HeldSlot(NamedTuple):
    """A slot that an ended task's function still occupies. If the stored row is damaged, only `key` is set."""

    key: str
    """The key of the row in `state`, which is the run's id unless the slot is `for_ancestors`."""
    renewed_at: str = ""
    limit_key: str = ""
    worker: str = ""
    token: int = 0
    task_id: str = ""
    has_skipped: bool = False
    """Whether a schedule has held or skipped a due time because this function was still executing."""
    for_ancestors: bool = False
    """Whether the row holds up the undo steps of the task's ancestors, and neither a limit nor a schedule."""
    run_id: str = ""

    def is_older(self, seconds: float, now: str) -> bool:
        """Whether the slot was last renewed at least `seconds` ago, or the clock was set back that far since."""
        return not add_seconds(now, -seconds) < self.renewed_at < add_seconds(now, seconds)


def hold(tx: Transaction, run_id: str, *, of_limit: bool = True) -> bool:
    """Keep the slot of a run that is about to end while its function executes. Return whether one is kept.

    A scheduled task keeps blocking its schedule. The slot of a limit is kept only if `of_limit` is set.
    """
    row = tx.execute(
        """
        SELECT CASE WHEN t.has_place = 1 THEN t.limit_key END, t.scheduled_for, r.claimed_by, r.claim_token, t.task_id
        FROM runs r JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ? AND r.claim_expires_at > ?
        """,
        (run_id, tx.now),
    ).fetchone()
    if row is None:
        return False
    limit_key, scheduled_for, worker, token, task_id = row
    key = (of_limit and limit_key) or ""
    if not (key or scheduled_for) or not _is_of_pool(tx.connection, worker):
        return False
    state.put(tx, StateNamespace.SLOTS, [(run_id, _value(HeldSlot(run_id, "", key, worker, token, task_id)))])
    return True


def hold_up_ancestors(tx: Transaction, run_id: str) -> bool:
    """Make the undo steps of ancestors wait for the function of a run that is about to end. Return whether they do."""
    row = tx.execute(
        """
        SELECT r.claimed_by, r.claim_token, t.task_id FROM runs r JOIN tasks t ON t.task_id = r.task_id
        WHERE r.run_id = ? AND r.claim_expires_at > ? AND t.parent_id IS NOT NULL
        """,
        (run_id, tx.now),
    ).fetchone()
    if row is None or not _is_of_pool(tx.connection, row[0]):
        return False
    worker, token, task_id = row
    slot = HeldSlot(
        _key_for_ancestors(run_id), "", "", worker, token, task_id, for_ancestors=True, run_id=run_id
    )
    state.put(tx, StateNamespace.SLOTS, [(slot.key, _value(slot))])
    return True


def executing_children(connection: Connection) -> set[str]:
    """Return the ids of the ended children whose functions have not returned yet."""
    return {slot.task_id for slot in held(connection) if slot.for_ancestors}


def held(connection: Connection) -> list[HeldSlot]:
    """Return all held slots. The list is short, since each belongs to a function that is still executing."""
    rows = fetch(
        connection, "SELECT key, updated_at, value FROM state WHERE namespace = ?", (StateNamespace.SLOTS,)
    )
    return [_slot(*row) for row in rows]


def is_wanted(connection: Connection, slot: HeldSlot) -> bool:
    """Whether a task waits for a slot of this slot's limit key, or a schedule waits for its function."""
    found = connection.execute(
        "SELECT 1 FROM waits WHERE event_name = ? LIMIT 1", (f"{LIMIT_EVENT}{slot.limit_key}",)
    )
    return bool(found.fetchall()) or slot.has_skipped


def note_wanted(tx: Transaction, task_id: str) -> None:
    """If an ended task's function still holds a slot, record that the task's schedule waits for it."""
    for slot in held(tx.connection):
        if slot.task_id == task_id and not slot.has_skipped:
            tx.execute(
                "UPDATE state SET value = ? WHERE namespace = ? AND key = ?",
                (_value(slot._replace(has_skipped=True)), StateNamespace.SLOTS, slot.key),
            )


def renew(tx: Transaction, slots: Sequence[HeldSlot]) -> None:
    """Restart the expiry time of these held slots, unless they were freed."""
    tx.executemany(
        "UPDATE state SET updated_at = ? WHERE namespace = ? AND key = ?",
        [(tx.now, StateNamespace.SLOTS, slot.key) for slot in slots],
    )


def free(tx: Transaction, slot: HeldSlot) -> None:
    """Free a held slot, and give it to the next task that waits for its limit key."""
    if slot.for_ancestors:
        tx.lock_tasks([slot.task_id])
        state.delete(tx, StateNamespace.SLOTS, slot.key)
        wake_undoing_ancestors(tx, slot.task_id)
        return
    tx.lock_name(f"{LIMIT_EVENT}{slot.limit_key}")
    if state.delete(tx, StateNamespace.SLOTS, slot.key):
        fill_slots(tx, slot.limit_key)


def note_return(tx: Transaction, run_id: str, token: int | None) -> None:
    """Free the held slot of a run whose function has returned, unless `token` is from an earlier claim."""
    for key in (_key_for_ancestors(run_id), run_id):
        value = state.get(tx.connection, StateNamespace.SLOTS, key)
        if value is not None and (slot := _slot(key, "", value)).token == token:
            free(tx, slot)


def _key_for_ancestors(run_id: str) -> str:
    return f"{run_id} for ancestors"


def _is_of_pool(connection: Connection, worker: str) -> bool:
    if pool_number(worker) is not None:
        return True
    # A pool without a lock has no number in its worker ids, so search the registered pools.
    found = connection.execute(
        "SELECT 1 FROM dura_pools WHERE instr(workers, ?) > 0 LIMIT 1", (json.dumps(worker),)
    )
    return bool(found.fetchall())


def _value(slot: HeldSlot) -> str:
    stored = ("limit_key", "task_id", "worker", "token", "has_skipped", "for_ancestors", "run_id")
    return json.dumps({name: getattr(slot, name) for name in stored}, ensure_ascii=False)


def _slot(key: str, renewed_at: str, value: str) -> HeldSlot:
    try:
        found = json.loads(value)
        return HeldSlot(
            key,
            str(renewed_at),
            str(found["limit_key"]),
            str(found["worker"]),
            int(found["token"]),
            str(found["task_id"]),
            bool(found.get("has_skipped")),
            bool(found.get("for_ancestors")),
            str(found.get("run_id") or key),
        )
    except raised_by_dura(*UNREADABLE):
        return HeldSlot(key, run_id=key)
