"""The messages of a task, and the steps that have received them. The caller has locked the task.

A message is read in the transaction that stores it as the outcome of a step. If that outcome is deleted or cancelled, the message is unread
again, in its old place.

A message that does not fit the type of its receive is set aside. It counts as read, but stays on offer for a while: a receive that names
it may still take it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from dura.clock import add_seconds
from dura.errors import UNREADABLE, raised_by_dura
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.stored_json.codec import record_of

KEPT_MESSAGES: Final = 1_000
"""How far back the messages that were read are kept when a task restarts. Their keys go with them."""

OFFER_SECONDS: Final = 7 * 86_400.0
"""How long a message that was set aside stays on offer. A command must not take effect months after it was sent."""

MOST_WAKES: Final = 10
"""How often a task is woken for such a message, after the refusal and after each start of a pool."""

_FIRST_WAKE_SECONDS: Final = 5.0

_UNREAD: Final = "UPDATE dura_messages SET read_at = NULL, step_name = NULL, timeout_at = NULL"


class Unread(NamedTuple):
    """A message that no step has received."""

    number: int
    sent_at: str
    value: str
    """JSON."""


class Refuser(NamedTuple):
    """The receive that has set a message aside."""

    step: str
    members: Sequence[str] = ()
    """Of its type."""
    checksum: int = 0
    """Of the task's function."""
    restarts: int = 0
    """Those of the task at that time."""


class Offer(NamedTuple):
    """A message that was set aside, and that other code may still take."""

    number: int
    topic: str
    value: str
    """JSON."""
    refuser: Refuser
    is_of_this_round: bool
    """Whether the task has not restarted since."""


def next_message(connection: Connection, task_id: str, topic: str, offered: Sequence[int]) -> Unread | None:
    """The oldest message of a topic that is unread, or is one of those with these numbers and still set aside."""
    found = [oldest_unread(connection, task_id, topic)]
    if offered:
        rows = connection.execute(
            """
            SELECT number, sent_at, value FROM dura_messages WHERE task_id = :task AND number = (
                SELECT min(CAST(one.value AS INTEGER)) FROM json_each(:offered) one
                WHERE (SELECT refusal FROM dura_messages WHERE task_id = :task AND number = CAST(one.value AS INTEGER)) IS NOT NULL)
            """,
            {"task": task_id, "offered": json.dumps(offered)},
        )
        found += [Unread(*row) for row in rows.fetchall()]
    return min(filter(None, found), default=None)


def oldest_unread(connection: Connection, task_id: str, topic: str) -> Unread | None:
    """The oldest unread message of a topic."""
    row = connection.execute(
        """
        SELECT number, sent_at, value FROM dura_messages INDEXED BY dura_messages_unread
        WHERE task_id = ? AND topic = ? AND read_at IS NULL ORDER BY number LIMIT 1
        """,
        (task_id, topic),
    ).fetchone()
    return None if row is None else Unread(*row)


def on_offer(connection: Connection, task_id: str, now: str) -> list[Offer]:
    """The messages that are on offer to a task; the latest ones, if there are very many."""
    rows = connection.execute(
        """
        SELECT number, topic, value, refused_by, (SELECT restarts FROM tasks WHERE task_id = :task)
        FROM dura_messages INDEXED BY dura_messages_refused
        WHERE task_id = :task AND refused_by IS NOT NULL AND offered_until > :now
        ORDER BY offered_until DESC, number DESC LIMIT :most
        """,
        {"task": task_id, "now": now, "most": KEPT_MESSAGES},
    )
    offers = []
    for number, topic, value, refused_by, restarts in rows.fetchall():
        try:
            refuser = _refuser(refused_by)
        except raised_by_dura(*UNREADABLE):
            continue  # It is damaged, and stays set aside.
        offers.append(Offer(number, topic, value, refuser, refuser.restarts == restarts))
    return offers


def mark_read(tx: Transaction, task_id: str, number: int, step: str, deadline: str | None) -> None:
    """Note that a step with this deadline has received a message."""
    tx.execute(
        """
        UPDATE dura_messages SET read_at = ?, step_name = ?, timeout_at = ?,
            refusal = NULL, refused_by = NULL, offered_until = NULL, wake_at = NULL, wakes = 0
        WHERE task_id = ? AND number = ?
        """,
        (tx.now, step, deadline, task_id, number),
    )


def give_back(tx: Transaction, task_id: str, step: str) -> None:
    """Make the message of a step unread, since the function has cancelled that call without seeing it."""
    tx.execute(f"{_UNREAD} WHERE task_id = ? AND step_name = ?", (task_id, step))


def give_back_dropped(tx: Transaction, task_id: str) -> None:
    """Make the messages unread whose outcomes a requeue has deleted."""
    tx.execute(
        f"""
        {_UNREAD} WHERE task_id = :task AND step_name IS NOT NULL
        AND (SELECT 1 FROM checkpoints c WHERE c.task_id = :task AND c.checkpoint_name = dura_messages.step_name) IS NULL
        """,  # noqa: S608 - a constant
        {"task": task_id},
    )


def refuse(tx: Transaction, task_id: str, refuser: Refuser, why: str) -> str | None:
    """Set aside the message that a step has received, and offer it to other code. Returns the step's deadline."""
    [(restarts,)] = tx.execute(
        "UPDATE tasks SET has_refusals = 1 WHERE task_id = ? RETURNING restarts", (task_id,)
    ).fetchall()
    refused_by = json.dumps(refuser._replace(restarts=restarts)._asdict())
    row = tx.execute(
        """
        UPDATE dura_messages SET refusal = ?, step_name = NULL, refused_by = ?, offered_until = ?, wake_at = ?
        WHERE task_id = ? AND step_name = ? RETURNING timeout_at
        """,
        (why, refused_by, add_seconds(tx.now, OFFER_SECONDS), next_wake(tx.now, 0), task_id, refuser.step),
    ).fetchall()
    return row[0][0] if row else None


def next_wake(now: str, wakes: int) -> str | None:
    """When a task is woken for a message on offer, after so many wakes. The interval doubles each time; None after the last one."""
    return add_seconds(now, _FIRST_WAKE_SECONDS * 2**wakes) if wakes < MOST_WAKES else None


def forget_steps(tx: Transaction, task_id: str) -> None:
    """Let the messages that a task has read stay read when it restarts, and remove old ones."""
    if tx.changes(
        "UPDATE dura_messages SET step_name = NULL WHERE task_id = ? AND step_name IS NOT NULL", (task_id,)
    ):
        tx.execute(
            "DELETE FROM dura_messages WHERE task_id = ? AND number <= ? AND read_at IS NOT NULL",
            (task_id, last_number(tx.connection, task_id) - KEPT_MESSAGES),
        )


def last_number(connection: Connection, task_id: str) -> int:
    """That of the latest message; 0 if there is none."""
    row = connection.execute(
        "SELECT number FROM dura_messages WHERE task_id = ? ORDER BY number DESC LIMIT 1", (task_id,)
    ).fetchone()
    return 0 if row is None else int(row[0])


def hand_over(tx: Transaction, task_id: str, successor: str) -> None:
    """Give the messages of a task to the task that begins in its place, from scratch.

    Those that the steps of its last round have received are unread again. The others stay read or set aside, and keep their keys in use.
    """
    tx.execute(
        """
        INSERT INTO dura_messages (task_id, number, topic, key, sent_at, sent_by, value, refusal, refused_by, offered_until, wake_at, read_at)
        SELECT ?, number, topic, key, sent_at, sent_by, value, refusal, refused_by, offered_until, wake_at,
               CASE WHEN step_name IS NULL THEN read_at END
        FROM dura_messages WHERE task_id = ? ORDER BY number
        """,
        (successor, task_id),
    )
    tx.execute(
        "UPDATE tasks SET has_refusals = (SELECT has_refusals FROM tasks WHERE task_id = ?) WHERE task_id = ?",
        (task_id, successor),
    )


@lru_cache(64)  # One receive may have refused a thousand messages, and each run reads them.
def _refuser(stored: str) -> Refuser:
    return record_of(Refuser, json.loads(stored))
