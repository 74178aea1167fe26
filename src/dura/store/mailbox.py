"""Stores which of a task's messages its steps have received. Callers must have locked the task.

A message becomes read in the transaction that stores it as a step's outcome. If that outcome is deleted or
cancelled, the message becomes unread again, at its original position.

A message that does not match the type that its `receive` expects is "set aside". It counts as read, but stays
"on offer" for a while: a `receive` in changed code may still take it by its number.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura

KEPT_MESSAGES: Final = 1_000
"""Number of a task's latest messages that survive a restart. Older read messages are deleted with their keys."""

OFFER_SECONDS: Final = 7 * 86_400.0
"""Seconds for which changed code may still receive a message that was rejected for its type.

There is a limit because a command must not take effect months after it was sent.
"""

MAX_WAKES: Final = 10
"""Maximum times that a task is woken to retry a rejected message, after the rejection and after each pool start."""

_FIRST_WAKE_SECONDS: Final = 5.0

_UNREAD: Final = "UPDATE dura_messages SET read_at = NULL, step_name = NULL, timeout_at = NULL"


class Unread(NamedTuple):
    """A message that no step has received."""

    number: int
    sent_at: str
    value: str
    """The message's value as JSON."""
    classes: str | None


class Refuser(NamedTuple):
    """The `receive` call that rejected a message because of its type."""

    step: str
    members: Sequence[str] = ()
    """The members of the message type that the `receive` call expected, as `members_of` lists them."""
    checksum: int = 0
    """The checksum of the task's function."""
    restarts: int = 0
    """How often the task had restarted when it rejected the message."""


class Offer(NamedTuple):
    """A message that was rejected for its type, and that changed code may still receive."""

    number: int
    topic: str
    value: str
    """The message's value as JSON."""
    classes: str | None
    refuser: Refuser
    is_of_this_round: bool
    """Whether the task has not restarted since it rejected the message."""


def next_message(connection: Connection, task_id: str, topic: str, offered: Sequence[int]) -> Unread | None:
    """Return the oldest message that is unread in `topic`, or is still set aside and has a number in `offered`."""
    found = [oldest_unread(connection, task_id, topic)]
    if offered:
        rows = connection.execute(
            """
            SELECT number, sent_at, value, classes FROM dura_messages WHERE task_id = :task AND number = (
                SELECT min(CAST(one.value AS INTEGER)) FROM json_each(:offered) one
                WHERE (SELECT refusal FROM dura_messages
                    WHERE task_id = :task AND number = CAST(one.value AS INTEGER)) IS NOT NULL)
            """,
            {"task": task_id, "offered": json.dumps(offered)},
        )
        found += [Unread(*row) for row in rows.fetchall()]
    return min(filter(None, found), default=None)


def oldest_unread(connection: Connection, task_id: str, topic: str) -> Unread | None:
    """The oldest unread message of a topic."""
    row = connection.execute(
        """
        SELECT number, sent_at, value, classes FROM dura_messages INDEXED BY dura_messages_unread
        WHERE task_id = ? AND topic = ? AND read_at IS NULL ORDER BY number LIMIT 1
        """,
        (task_id, topic),
    ).fetchone()
    return None if row is None else Unread(*row)


def on_offer(connection: Connection, task_id: str, now: str) -> list[Offer]:
    """Return the rejected messages that a task may still receive, newest first and at most `KEPT_MESSAGES`."""
    rows = connection.execute(
        """
        SELECT number, topic, value, classes, refused_by, (SELECT restarts FROM tasks WHERE task_id = :task)
        FROM dura_messages INDEXED BY dura_messages_refused
        WHERE task_id = :task AND refused_by IS NOT NULL AND offered_until > :now
        ORDER BY offered_until DESC, number DESC LIMIT :most
        """,
        {"task": task_id, "now": now, "most": KEPT_MESSAGES},
    )
    offers = []
    for number, topic, value, classes, refused_by, restarts in rows.fetchall():
        try:
            refuser = _refuser(refused_by)
        except raised_by_dura(*UNREADABLE):
            continue  # The record is damaged, so the message stays set aside.
        offers.append(Offer(number, topic, value, classes, refuser, refuser.restarts == restarts))
    return offers


def mark_read(tx: Transaction, task_id: str, number: int, step: str, deadline: str | None) -> None:
    """Record that `step` has received a message. `deadline` is the time at which the step would have timed out."""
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
    """Mark messages as unread again if a requeue has deleted the outcomes of the steps that received them."""
    tx.execute(
        f"""
        {_UNREAD} WHERE task_id = :task AND step_name IS NOT NULL
        AND (SELECT 1 FROM checkpoints c
            WHERE c.task_id = :task AND c.checkpoint_name = dura_messages.step_name) IS NULL
        """,  # noqa: S608 - a constant
        {"task": task_id},
    )


def refuse(tx: Transaction, task_id: str, refuser: Refuser, why: str) -> str | None:
    """Set aside the message that a step received but cannot use, and return the step's deadline.

    Changed code may still receive the message for `OFFER_SECONDS`.
    """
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
    """Return when to wake a task again to retry a rejected message, or None after the last of its wakes.

    The interval doubles with each of the `wakes` so far.
    """
    return add_seconds(now, _FIRST_WAKE_SECONDS * 2**wakes) if wakes < MAX_WAKES else None


def forget_steps(tx: Transaction, task_id: str) -> None:
    """Detach read messages from their steps at a restart, so that they stay read, and delete old ones."""
    if tx.changes(
        "UPDATE dura_messages SET step_name = NULL WHERE task_id = ? AND step_name IS NOT NULL", (task_id,)
    ):
        tx.execute(
            "DELETE FROM dura_messages WHERE task_id = ? AND number <= ? AND read_at IS NOT NULL",
            (task_id, last_number(tx.connection, task_id) - KEPT_MESSAGES),
        )


def last_number(connection: Connection, task_id: str) -> int:
    """Return the number of a task's latest message, or 0 if it has none."""
    row = connection.execute(
        "SELECT number FROM dura_messages WHERE task_id = ? ORDER BY number DESC LIMIT 1", (task_id,)
    ).fetchone()
    return 0 if row is None else int(row[0])


def hand_over(tx: Transaction, task_id: str, successor: str) -> None:
    """Copy a task's messages to the successor that replaces it and starts from scratch.

    Messages that were received since the last restart become unread. The others stay read or set aside, and
    keep their idempotency keys in use.
    """
    tx.execute(
        """
        INSERT INTO dura_messages (task_id, number, topic, key, sent_at, sent_by, value, classes, refusal,
            refused_by, offered_until, wake_at, read_at)
        SELECT ?, number, topic, key, sent_at, sent_by, value, classes, refusal, refused_by, offered_until, wake_at,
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
    return Refuser(**json.loads(stored))
