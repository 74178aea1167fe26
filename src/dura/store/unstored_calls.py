"""Finds the spawns and messages that a task has made between its steps, and that have no outcome.

Releases before 3.0 made such calls in transactions, and recognised them only by a key that is made from the task's
id. No index leads from the task to them, so the search first narrows each table down to the rows that were inserted
while the task was running.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from hashlib import sha256
from typing import Final

from dura.base.clock import add_seconds
from dura.db.connection import Connection
from dura.store.messages import NewMessage
from dura.stored_json.codec import decode
from dura.stored_json.notes import without_notes

_MAX_INSERT_DELAY_SECONDS: Final = 60.0
"""How long after its time a row is assumed to have been inserted, since a server has concurrent writers."""

# A restart moves `enqueue_at` on, and a copied message keeps its `sent_at`. So each of these conditions holds
# only where it is certain, and the bisection then errs on the side of reading more rows.
_TASK_IS_LATER: Final = "r.restarts = 0 AND r.enqueue_at > :time"
_MESSAGE_IS_LATER: Final = "r.sent_at > :time"
_MESSAGE_IS_EARLIER: Final = (
    "r.sent_at < :time AND (SELECT t.enqueue_at FROM tasks t WHERE t.task_id = r.task_id) < :time"
)


def unstored_calls(connection: Connection, task_id: str, until: str) -> Iterator[str]:
    """Yield a description of each such call that the task has made in its last round, up to the time `until`."""
    for row, restarts, began_at in connection.execute(
        "SELECT rowid, restarts, enqueue_at FROM tasks WHERE task_id = ?", (task_id,)
    ).fetchall():
        since = add_seconds(began_at, -_MAX_INSERT_DELAY_SECONDS)
        spawns = connection.execute(
            "SELECT idempotency_key, task_name, params FROM tasks "
            "WHERE rowid > ? AND rowid < ? AND kept_for = ? AND enqueue_at <= ?",
            (row, _bisect(connection, "tasks", _TASK_IS_LATER, until), task_id, until),
        )
        for key, name, params in spawns.fetchall():
            if _is_key_of(
                key, task_id, restarts, name, json.dumps(without_notes(decode(params)), sort_keys=True)
            ):
                yield f"the spawn of {name!r}"
        sends = connection.execute(
            "SELECT key, task_id, topic, value, classes FROM dura_messages "
            "WHERE rowid >= ? AND rowid < ? AND sent_by = ? AND sent_at <= ?",
            (
                _bisect(connection, "dura_messages", _MESSAGE_IS_EARLIER, since, marks_earlier=True),
                _bisect(connection, "dura_messages", _MESSAGE_IS_LATER, until),
                f"task {task_id}",
                until,
            ),
        )
        for key, receiver, topic, value, classes in sends.fetchall():
            message = NewMessage(receiver, topic, value, classes=classes)
            texts = (message.identity(begun_before_3=each) for each in (False, True))
            is_derived = any(
                _is_key_of(key, task_id, restarts, "send", receiver, topic, each) for each in texts
            )
            # A key that ends in " step" belongs to a send that has an outcome.
            if is_derived and not key.endswith(" step"):
                yield f"the message to task {receiver}"


def _is_key_of(key: str | None, task_id: str, restarts: int, *parts: str) -> bool:
    """Whether `TaskRun.next_key` has made this key from these parts, outside of any step."""
    call = sha256(json.dumps([task_id, restarts, "", *parts]).encode()).hexdigest()[:32]
    return key is not None and key.startswith(call)


def _bisect(
    connection: Connection, table: str, condition: str, time: str, *, marks_earlier: bool = False
) -> int:
    """Return a rowid that divides a table into the rows that were inserted before `time`, and the later ones.

    `condition` holds for later rows, or with `marks_earlier` for earlier ones.
    """
    (last,) = connection.execute(f"SELECT max(rowid) FROM {table}").fetchone()  # noqa: S608 - a constant
    low, high = 0, (last or 0) + 1
    while low < high:
        middle = (low + high) // 2
        found = connection.execute(
            f"SELECT r.rowid, {condition} FROM {table} r WHERE r.rowid >= :row ORDER BY r.rowid LIMIT 1",  # noqa: S608 - constants
            {"row": middle, "time": time},
        ).fetchone()
        if found is None or bool(found[1]) != marks_earlier:
            high = middle
        else:
            low = found[0] + 1
    return low
