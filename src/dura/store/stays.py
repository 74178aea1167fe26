"""Read-only checks for a run that "stays": it keeps its worker briefly at a wait, instead of being parked.

They tell whether the run may keep staying, and whether `events.resolve_waits_or_park`, which writes, is worth calling.
"""

from __future__ import annotations

from dura.base.reserved import WaitKind, wait_target
from dura.db.connection import Connection
from dura.errors import TaskNotFound
from dura.store import lookup, mailbox
from dura.store.limits import IS_SLOT_WANTED
from dura.store.wait import Wait


def has_happened(connection: Connection, wait: Wait) -> bool:
    """Return whether what a step waits for has happened: an event, a message, or the end of other tasks."""
    kind, subject = wait_target(wait.event)
    if kind is WaitKind.TASK:
        try:
            return lookup.task_end(connection, subject)[0] is not None
        except TaskNotFound:
            return True
    if kind is WaitKind.CHILDREN:
        return not lookup.has_live_children(connection, wait.task_id, subject)
    if kind is WaitKind.MESSAGE:
        return mailbox.oldest_unread(connection, wait.task_id, subject) is not None
    return bool(connection.execute("SELECT 1 FROM events WHERE event_name = ?", (wait.event,)).fetchall())


def may_stay(connection: Connection, wait: Wait, queue: str) -> bool:
    """Return whether a run may keep its worker while it waits, instead of being parked.

    The run must still be held, its task must not be ending, its queue must be neither paused nor limited, and
    no other task may be waiting for its slot of a limit.
    """
    held = connection.execute(
        f"""
        SELECT 1 FROM runs r JOIN tasks t ON t.task_id = r.task_id
        WHERE r.run_id = ? AND r.state = 'running' AND r.claim_token = ? AND t.ending IS NULL AND NOT {IS_SLOT_WANTED}
        """,  # noqa: S608 - a constant
        (wait.run_id, wait.token),
    ).fetchall()
    return bool(held) and not lookup.is_restricted(connection, queue)
