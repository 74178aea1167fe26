"""The messages of a task, and the steps that have received them. The caller has locked the task.

A message is read in the transaction that stores it as the outcome of a step. If that outcome is deleted or cancelled, the message is unread
again, in its old place.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction

KEPT_MESSAGES: Final = 1_000
"""How far back the messages that were read are kept when a task restarts. Their keys go with them."""

_UNREAD: Final = "UPDATE dura_messages SET read_at = NULL, step_name = NULL, timeout_at = NULL"


class Unread(NamedTuple):
    """A message that no step has received."""

    number: int
    sent_at: str
    value: str
    """JSON."""


def oldest_unread(connection: Connection, task_id: str, topic: str) -> Unread | None:
    """The next message of a topic."""
    row = connection.execute(
        """
        SELECT number, sent_at, value FROM dura_messages INDEXED BY dura_messages_unread
        WHERE task_id = ? AND topic = ? AND read_at IS NULL ORDER BY number LIMIT 1
        """,
        (task_id, topic),
    ).fetchone()
    return None if row is None else Unread(*row)


def mark_read(tx: Transaction, task_id: str, number: int, step: str, deadline: str | None) -> None:
    """Note that a step with this deadline has received a message."""
    tx.execute(
        "UPDATE dura_messages SET read_at = ?, step_name = ?, timeout_at = ? WHERE task_id = ? AND number = ?",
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


def refuse(tx: Transaction, task_id: str, step: str, why: str) -> str | None:
    """Set aside the message that a step has received. Returns the step's deadline."""
    row = tx.execute(
        "UPDATE dura_messages SET refusal = ?, step_name = NULL WHERE task_id = ? AND step_name = ? RETURNING timeout_at",
        (why, task_id, step),
    ).fetchall()
    return row[0][0] if row else None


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
        INSERT INTO dura_messages (task_id, number, topic, key, sent_at, sent_by, value, refusal, read_at)
        SELECT ?, number, topic, key, sent_at, sent_by, value, refusal, CASE WHEN step_name IS NULL THEN read_at END
        FROM dura_messages WHERE task_id = ? ORDER BY number
        """,
        (successor, task_id),
    )
