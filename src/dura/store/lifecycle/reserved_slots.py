"""Slots of a limit that are free, but cannot be passed on yet. That happens only on a server.

A transaction of the application must not lock a key when it cancels a task (see `arrivals`). And a worker must not wait for the next
task in a line, which such a transaction may have locked. Both reserve the slot instead, and the next filling of the key takes it back.

A reservation is stored as two rows that workers of 2.4.0 know. A held slot without a worker (see `held_slots`) keeps the slot taken. Its
time is over, so a pool of any release passes it on within a second. A note in `dura.cancels` makes the next claim do so sooner. The note
names no task, so an earlier release only deletes it.
"""

from __future__ import annotations

import json
from typing import Final

from dura.reserved import StateNamespace
from dura.store.core.transaction import Transaction

NOTE: Final = '"slot"'
"""The value of a reservation's note."""

_LONG_AGO: Final = "2000-01-01T00:00:00.000000+00:00"

_RESERVED_KEY: Final = """CASE WHEN json_valid(value) THEN
    CASE WHEN json_extract(value, '$.worker') = '' THEN json_extract(value, '$.limit_key') END END"""

_INSERT: Final = """
    INSERT INTO state (namespace, key, value, updated_at)
    VALUES (?, COALESCE(?, CAST(pg_current_xact_id() AS text) || ' ' || md5(?)), ?, ?) ON CONFLICT DO NOTHING
"""
"""Without a run, a transaction has one reservation for a key, however many of the key's tasks it cancels."""


def reserve(tx: Transaction, key: str, run_id: str | None = None) -> None:
    """Keep a slot of the key taken until the key is filled again. `run_id` is the locked run that is next in the line."""
    slot = json.dumps({"limit_key": key, "task_id": "", "worker": "", "token": 0}, ensure_ascii=False)
    tx.execute(_INSERT, (StateNamespace.SLOTS, run_id, key, slot, _LONG_AGO))
    tx.execute(_INSERT, (StateNamespace.CANCELS, run_id, key, NOTE, tx.now))
    tx.workers_to_wake += 1


def take_back(tx: Transaction, key: str) -> None:
    """Free the reserved slots of a key, which the caller has locked and is about to fill."""
    tx.execute(
        f"DELETE FROM state WHERE namespace = ? AND {_RESERVED_KEY} = ?",  # noqa: S608 - a constant
        (StateNamespace.SLOTS, key),
    )


def key_of(tx: Transaction, note: str) -> str | None:
    """The limit's key of the reservation that a note names; None if it has been taken back."""
    row = tx.execute(
        f"SELECT {_RESERVED_KEY} FROM state WHERE namespace = ? AND key = ?",  # noqa: S608 - a constant
        (StateNamespace.SLOTS, note),
    ).fetchone()
    return None if row is None else row[0]
