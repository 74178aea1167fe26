"""Wakes tasks that have rejected a message's type, so that a worker with newer code can receive it.

A rejected message is "set aside", and is "on offer" for as long as changed code may still receive it.
`app/offers.py` decides whether it does.

Any worker may claim a woken task, and old workers may run beside new ones. So a task is woken several times,
at growing intervals, after it has set a message aside and after a pool that serves its name has started.
"""

from __future__ import annotations

import json
from collections.abc import Container, Sequence
from functools import partial
from typing import Final, NamedTuple

from dura.base.reserved import message_event
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.outcomes import Stored
from dura.store.mailbox import next_wake
from dura.store.waking import wake_waiting

BATCH: Final = 200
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


def due(connection: Connection, now: str, offset: int = 0) -> list[Key]:
    """Return up to `BATCH` rejected messages whose tasks are due to be woken to try them again."""
    rows = connection.execute(
        "SELECT task_id, number FROM dura_messages INDEXED BY dura_messages_wake WHERE wake_at <= ? ORDER "
        "BY wake_at LIMIT ? OFFSET ?",
        (now, BATCH, offset),
    )
    return [Key(*row) for row in rows.fetchall()]


def of_names(connection: Connection, names: Container[str], after: Cursor) -> tuple[list[Key], Cursor | None]:
    """Return one page of the rejected messages that live tasks with these names may still receive.

    Also return the cursor for the next page, or None if there are no more.
    """
    rows = connection.execute(
        """
        SELECT offered_until, task_id, number,
               (SELECT CASE WHEN t.terminal_at IS NULL THEN t.task_name END FROM tasks t WHERE t.task_id = m.task_id)
        FROM dura_messages m INDEXED BY dura_messages_offered
        WHERE offered_until IS NOT NULL AND (offered_until, task_id, number) > (?, ?, ?)
        ORDER BY offered_until, task_id, number LIMIT ?
        """,
        (*after, BATCH),
    ).fetchall()
    found = [Key(task_id, number) for _, task_id, number, name in rows if name in names]
    return found, Cursor(*rows[-1][:3]) if len(rows) == BATCH else None


def wake(tx: Transaction, messages: Sequence[Key], *, anew: bool = False) -> list[Key]:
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
    events: dict[str, None] = {}
    for key in messages:
        row = tx.execute(
            """
            SELECT topic, wake_at <= ?, wakes + 1,
                   offered_until > ? AND (SELECT t.terminal_at IS NULL FROM tasks t WHERE t.task_id = m.task_id)
            FROM dura_messages m WHERE task_id = ? AND number = ?
            """,
            (tx.now, tx.now, *key),
        ).fetchone()
        if row is None:
            continue
        topic, is_due, wakes, is_wanted = row
        if anew or is_due:
            wakes = 0 if anew else wakes
            tx.execute(
                "UPDATE dura_messages SET wakes = ?, wake_at = ? WHERE task_id = ? AND number = ?",
                (wakes, next_wake(tx.now, wakes) if is_wanted else None, *key),
            )
            if is_wanted:
                events[message_event(key.task_id, topic)] = None
    for event in events:
        # The outcome is a dummy: waking stores one only for waits with a `together` label, which a receive
        # never has.
        wake_waiting(tx, event, lambda: Stored("null"), tx.now)
