"""The reads and writes of the check of changed code (`app/running/new_steps.py`). Unchanged code makes none."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence

from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.store.checkpoints import Holder
from dura.store.held import require_held


def keep(tx: Transaction, holder: Holder, steps: Sequence[str], place: Collection[str]) -> None:
    """Store with these finished steps the names of the calls that came after them."""
    task_id, text = require_held(tx, holder.run_id, holder.token).task_id, json.dumps(sorted(place))
    tx.executemany(
        "UPDATE checkpoints SET place = ? WHERE task_id = ? AND checkpoint_name = ?",
        [(text, task_id, step) for step in steps],
    )


def name_and_key(connection: Connection, task_id: str) -> tuple[str, str | None] | None:
    """Return a task's name and its idempotency key, or None if the task does not exist."""
    sql = "SELECT task_name, idempotency_key FROM tasks WHERE task_id = ?"
    row = connection.execute(sql, (task_id,)).fetchone()
    return None if row is None else (row[0], row[1])
