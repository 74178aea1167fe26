"""What a run that stays at a wait reads to know whether looking again (`events.look`) is worth a write."""

from __future__ import annotations

from dura.errors import TaskNotFound
from dura.reserved import WaitKind, wait_target
from dura.store.core.connection import Connection
from dura.store.lifecycle import lookup, mailbox
from dura.store.lifecycle.limits import IS_SLOT_WANTED
from dura.store.operations.waits.wait import Wait


def has_happened(connection: Connection, wait: Wait) -> bool:
    """Whether the event, the message or the end of tasks that a step waits for has come."""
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
    """Whether the run is still held, its task is not to be cancelled, its queue is neither paused nor limited, and it keeps no task waiting."""
    held = connection.execute(
        f"""
        SELECT 1 FROM runs r JOIN tasks t ON t.task_id = r.task_id
        WHERE r.run_id = ? AND r.state = 'running' AND r.claim_token = ? AND t.ending IS NULL AND NOT {IS_SLOT_WANTED}
        """,  # noqa: S608 - a constant
        (wait.run_id, wait.token),
    ).fetchall()
    return bool(held) and not lookup.is_restricted(connection, queue)
