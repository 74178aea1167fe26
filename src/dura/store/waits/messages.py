"""Sends messages to tasks, and stores which of them their steps have received. Receiving is a wait (see `waits`).

A message becomes read in the transaction that stores it as a step's outcome. If that outcome is deleted or
cancelled, the message becomes unread again, at its original position. Callers that change what a task has
read must have locked the task.

A message that does not match the type that its `receive` expects is "set aside". It counts as read, but stays
"on offer" for a while: a `receive` in changed code may still take it, which `received_values` decides. Any worker
may claim a woken task, and old workers may run beside new ones. So a task is woken several times, at growing
intervals, after it has set a message aside and after a pool that serves its name has started.
"""

import json
from collections.abc import Container, Sequence
from functools import lru_cache, partial
from operator import itemgetter
from typing import Final, NamedTuple

from dura.base.argument_checks import check_label
from dura.base.clock import add_seconds
from dura.base.reserved_names import message_on
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, ActionRefused, NotStorable, TaskNotFound, raised_by_dura
from dura.records.constants import MAX_UNREAD_MESSAGES
from dura.records.step_outcomes import Stored
from dura.store.waits.wake_runs import wake_waiting
from dura.values.stored_json import Payload, decode, encode, split_note, with_note
lazy from dura.values.payloads import without_list_marks

MAX_MESSAGE_CHARS: Final = 1_000_000
"""Maximum length of a message, in characters of JSON."""


class NewMessage(NamedTuple):
    """A message to send."""

    task_id: str
    topic: str
    value: str
    """The message's payload as JSON."""
    key: str | None = None
    classes: str | None = None
    """The names of the sender's classes as JSON, if it has any."""
    sender_id: str | None = None
    """The id of the task that sends the message, if a task does."""

    @classmethod
    def of(
        cls, task_id: str, payload: Payload, topic: str, key: str | None, sender_id: str | None = None
    ) -> NewMessage:
        """Validate the arguments of a send, and return the message."""
        value, classes = payload
        if len(value) > MAX_MESSAGE_CHARS:
            raise NotStorable(
                f"the message to task {task_id} has {len(value):,} characters as JSON, but the limit "
                f"is {MAX_MESSAGE_CHARS:,}. Store the data elsewhere, and send its URL or path."
            )
        key = None if key is None else check_label(key, "key")
        return cls(task_id, check_label(topic, "topic"), value, key, classes, sender_id)

    def identity(self, *, begun_before_3: bool) -> str:
        """Return the text from which a send of this message derives its key.

        A task keeps the keys of the release that began it, where only an object had its class, inside its JSON.
        """
        if self.classes is None or not begun_before_3:
            return self.value + (without_list_marks(self.classes) or "")
        stored, name = decode(self.value), decode(self.classes)
        if type(stored) is not dict or type(name) is not str:
            return self.value
        rest, note = split_note(stored)
        return encode(with_note(rest, note | {"class": name}), "the message")


def send(tx: Transaction, new: NewMessage, operator: str | None = None) -> bool:
    """Store a message, and wake its task if it is waiting for that topic.

    Return False for a duplicate: the task has read a message with this key, or can still read one.

    Raises:
        TaskNotFound: The task does not exist.
        ActionRefused: The task has ended or is about to, or has too many unread messages.
    """
    task_id = new.task_id
    tx.lock_tasks([task_id])
    row = tx.execute(
        """
        SELECT state, terminal_at IS NOT NULL, ending IS NOT NULL,
               (SELECT read_at IS NOT NULL OR terminal_at IS NULL FROM dura_messages
                   WHERE task_id = :task AND key = :key),
               (SELECT count(*) FROM dura_messages INDEXED BY dura_messages_unread WHERE task_id = :task
                   AND read_at IS NULL)
        FROM tasks WHERE task_id = :task
        """,
        {"task": task_id, "key": new.key},
    ).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    state, has_ended, is_ending, is_duplicate, unread = row
    if is_duplicate:
        return False
    if has_ended or is_ending:
        how = f"has ended as {state}" if has_ended else "is ending (after its undo steps, if any)"
        raise ActionRefused(
            f"task {task_id} {how}, so it reads no messages. Nothing was sent. Spawn a new task to "
            "handle this message.",
            present=state,
        )
    if unread >= MAX_UNREAD_MESSAGES:
        raise ActionRefused(
            f"task {task_id} has {unread:,} unread messages, which is the limit. Nothing was sent. "
            "`dura why` shows why the task does not read them.",
            present=state,
        )
    tx.execute(
        "INSERT INTO dura_messages (task_id, topic, value, key, classes, sender_id, sent_by, number, sent_at) "
        "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (*new, operator, last_number(tx.connection, task_id) + 1, tx.now),
    )
    wake_waiting(tx, message_on(task_id, new.topic).event, lambda: Stored(new.value), tx.now)
    return True


def sent_by_same(connection: Connection, new: NewMessage) -> set[tuple[str, str, str | None]]:
    """Return the topic, value and classes of each stored message that has the sender and the receiver of `new`."""
    sql = "SELECT topic, value, classes FROM dura_messages WHERE task_id = ? AND sender_id = ?"
    return set(map(tuple, connection.execute(sql, (new.task_id, new.sender_id)).fetchall()))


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


def next_message(
    connection: Connection, task_id: str, topic: str, offered: Sequence[int]
) -> tuple[str, int, str, str | None] | None:
    """Return the time, number, value and classes of the message that a `receive` gets next, if there is one.

    That is the oldest message that is unread in `topic`, or is still set aside and has a number in `offered`.
    """
    rows = connection.execute(
        """
        SELECT sent_at, number, value, classes FROM dura_messages INDEXED BY dura_messages_unread
        WHERE task_id = ? AND topic = ? AND read_at IS NULL ORDER BY number LIMIT 1
        """,
        (task_id, topic),
    ).fetchall()
    if offered:
        rows += connection.execute(
            """
            SELECT sent_at, number, value, classes FROM dura_messages WHERE task_id = :task AND number = (
                SELECT min(CAST(one.value AS INTEGER)) FROM json_each(:offered) one
                WHERE (SELECT refusal FROM dura_messages
                    WHERE task_id = :task AND number = CAST(one.value AS INTEGER)) IS NOT NULL)
            """,
            {"task": task_id, "offered": json.dumps(offered)},
        ).fetchall()
    return min(rows, key=itemgetter(1), default=None)


def on_offer(connection: Connection, task_id: str, now: str) -> list[Offer]:
    """Return the rejected messages that a task may still receive, newest first and at most `KEPT_MESSAGES`."""
    rows = connection.execute(
        """
        SELECT number, topic, value, classes, refused_by, (SELECT restarts FROM tasks WHERE task_id = :task)
        FROM dura_messages INDEXED BY dura_messages_refused
        WHERE task_id = :task AND refused_by IS NOT NULL AND offered_until > :now
        ORDER BY offered_until DESC, number DESC LIMIT +:most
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
        (why, refused_by, add_seconds(tx.now, OFFER_SECONDS), _next_wake(tx.now, 0), task_id, refuser.step),
    ).fetchall()
    return row[0][0] if row else None


def _next_wake(now: str, wakes: int) -> str | None:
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
        INSERT INTO dura_messages (task_id, number, topic, key, sent_at, sent_by, sender_id, value, classes,
            refusal, refused_by, offered_until, wake_at, read_at)
        SELECT ?, number, topic, key, sent_at, sent_by, sender_id, value, classes, refusal, refused_by,
               offered_until, wake_at, CASE WHEN step_name IS NULL THEN read_at END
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


OFFER_BATCH: Final = 200
"""Maximum number of messages that are read at once and handled in one transaction."""


class Key(NamedTuple):
    """Identifies a message."""

    task_id: str
    number: int


class Cursor(NamedTuple):
    """A paging position among the rejected messages that changed code may still receive.

    A cursor with only a time comes before all messages whose `offered_until` is at or after that time.
    """

    offered_until: str
    task_id: str = ""
    number: int = 0


def due_offers(connection: Connection, now: str, offset: int = 0) -> list[Key]:
    """Return up to `OFFER_BATCH` rejected messages whose tasks are due to be woken to try them again."""
    rows = connection.execute(
        "SELECT task_id, number FROM dura_messages INDEXED BY dura_messages_wake WHERE wake_at <= ? ORDER "
        "BY wake_at LIMIT +? OFFSET ?",
        (now, OFFER_BATCH, offset),
    )
    return [Key(*row) for row in rows.fetchall()]


def offers_of_names(
    connection: Connection, names: Container[str], after: Cursor
) -> tuple[list[Key], Cursor | None]:
    """Return one page of the rejected messages that live tasks with these names may still receive.

    Also return the cursor for the next page, or None if there are no more.
    """
    rows = connection.execute(
        """
        SELECT offered_until, task_id, number,
               (SELECT CASE WHEN t.terminal_at IS NULL THEN t.task_name END FROM tasks t WHERE t.task_id = m.task_id)
        FROM dura_messages m INDEXED BY dura_messages_offered
        WHERE offered_until IS NOT NULL AND (offered_until, task_id, number) > (?, ?, ?)
        ORDER BY offered_until, task_id, number LIMIT +?
        """,
        (*after, OFFER_BATCH),
    ).fetchall()
    found = [Key(task_id, number) for _, task_id, number, name in rows if name in names]
    return found, Cursor(*rows[-1][:3]) if len(rows) == OFFER_BATCH else None


def wake_for_offers(tx: Transaction, messages: Sequence[Key], *, anew: bool = False) -> list[Key]:
    """Wake the tasks that wait on the topics of these messages, and schedule the next wake-up.

    `anew` says that a pool has just started, so the backoff intervals begin again. Otherwise, messages that
    another pool has already handled are skipped.

    Returns:
        The messages that are left for later, because another transaction has locked their task or its limit.
    """
    locked = _locked(tx, messages) if tx.is_remote else set()
    free = [each for each in messages if each.task_id not in locked]
    left = [each for each in messages if each.task_id in locked]
    if free and not tx.unless_locked(partial(_wake, tx, free, anew=anew)):
        left += [each for each in free if not tx.unless_locked(partial(_wake, tx, [each], anew=anew))]
    return left


def _locked(tx: Transaction, messages: Sequence[Key]) -> set[str]:
    """Lock these messages' tasks without waiting. Return the ids of the tasks that are locked by someone else."""
    latest = tx.execute(
        "SELECT t.last_attempt_run, t.task_id FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value",
        (json.dumps([each.task_id for each in messages]),),
    )
    tasks = dict(latest.fetchall())
    return {tasks[run_id] for run_id in tx.lock_free_runs(list(tasks))}


def _wake(tx: Transaction, messages: Sequence[Key], *, anew: bool) -> None:
    tx.lock_tasks(sorted({each.task_id for each in messages}))
    events = set()
    for key in messages:
        rows = tx.execute(
            """
            SELECT topic, wakes + 1,
                   offered_until > ? AND (SELECT t.terminal_at IS NULL FROM tasks t WHERE t.task_id = m.task_id)
            FROM dura_messages m WHERE task_id = ? AND number = ? AND (? = 1 OR wake_at <= ?)
            """,
            (tx.now, *key, int(anew), tx.now),
        )
        for topic, so_far, is_wanted in rows.fetchall():
            wakes = 0 if anew else so_far
            tx.execute(
                "UPDATE dura_messages SET wakes = ?, wake_at = ? WHERE task_id = ? AND number = ?",
                (wakes, _next_wake(tx.now, wakes) if is_wanted else None, *key),
            )
            if is_wanted:
                events.add(message_on(key.task_id, topic).event)
    for event in sorted(events):
        # The outcome is a dummy: waking stores one only for waits with a `together` label, which a receive
        # never has.
        wake_waiting(tx, event, lambda: Stored("null"), tx.now)
