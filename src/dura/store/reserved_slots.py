"""Reserves free slots of a limit that cannot be given to the next task yet. PostgreSQL only.

An application's transaction must not lock a limit key when it cancels a task (see `arrivals`). And a worker
must not wait for the lock of the next waiting task, which such a transaction may hold. Both reserve the slot
instead, and the next `fill_slots` for the key releases the reservation.

A reservation is stored as two rows. The first is a held slot without a worker (see `held_slots`), which keeps
the slot taken. It is already expired, so any pool passes it on within a second. The second is a "note" in
`dura.cancels`, which makes the next claim do so sooner.
"""

from __future__ import annotations

import json
from typing import Final

from dura.base.reserved import StateNamespace
from dura.db.transaction import Transaction

_NOTE: Final = '"slot"'
"""The value of a row in `dura.cancels` that announces a reserved slot."""

_LONG_AGO: Final = "2000-01-01T00:00:00.000000+00:00"

_RESERVED_KEY: Final = """CASE WHEN json_valid(value) THEN
    CASE WHEN json_extract(value, '$.worker') = '' THEN json_extract(value, '$.limit_key') END END"""

_INSERT: Final = """
    INSERT INTO state (namespace, key, value, updated_at)
    VALUES (?, COALESCE(?, CAST(pg_current_xact_id() AS text) || ' ' || md5(?)), ?, ?) ON CONFLICT DO NOTHING
"""
"""Inserts one row of a reservation.

Without a run id, a transaction gets one reservation per limit key, however many of the key's tasks it
cancels.
"""


def reserve(tx: Transaction, key: str, run_id: str | None = None) -> None:
    """Keep a slot of a limit key taken until the next `fill_slots` for that key.

    `run_id` is the next waiting run, if another transaction has locked it.
    """
    slot = json.dumps({"limit_key": key, "task_id": "", "worker": "", "token": 0}, ensure_ascii=False)
    tx.execute(_INSERT, (StateNamespace.SLOTS, run_id, key, slot, _LONG_AGO))
    tx.execute(_INSERT, (StateNamespace.CANCELS, run_id, key, _NOTE, tx.now))
    tx.workers_to_wake += 1


def take_back(tx: Transaction, key: str) -> None:
    """Free the reserved slots of a key, which the caller has locked and is about to fill."""
    tx.execute(
        f"DELETE FROM state WHERE namespace = ? AND {_RESERVED_KEY} = ?",  # noqa: S608 - a constant
        (StateNamespace.SLOTS, key),
    )


def take_note(tx: Transaction, note: str) -> str | None:
    """Delete the note of a reservation, and return its limit key, or None if the reservation was released."""
    tx.execute("DELETE FROM state WHERE namespace = ? AND key = ?", (StateNamespace.CANCELS, note))
    row = tx.execute(
        f"SELECT {_RESERVED_KEY} FROM state WHERE namespace = ? AND key = ?",  # noqa: S608 - a constant
        (StateNamespace.SLOTS, note),
    ).fetchone()
    return None if row is None else row[0]
