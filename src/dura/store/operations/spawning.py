"""Tasks that operators spawn: new ones, and copies of others with changed parameters. The audit never holds parameters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from dura.errors import TaskNotFound
from dura.records import BulkAction, TaskRef
from dura.store.core.audit import Actor, record, record_whole_bulk
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.spawn import NewTask, spawn
from dura.text.display import plural


class Original(NamedTuple):
    """What a copy takes from a task. The worker that first runs the copy fills in its limit and deadline."""

    name: str
    params: str
    queue: str
    priority: int
    retry_strategy: str | None
    max_attempts: int | None
    steps: str | None
    max_reclaims: int | None
    run_id: str
    meta: str | None


def spawn_audited(tx: Transaction, tasks: Sequence[NewTask], by: Actor) -> list[TaskRef]:
    """Spawn tasks, with one audit entry for those that are new."""
    [refs] = spawn(tx, [tasks])
    created = [ref.task_id for ref in refs if ref.created]
    if not created or by.actor is None:
        return refs
    if len(refs) == 1:
        after = f"{tasks[0].task_name} in queue {tasks[0].queue}"
        record(tx, by, "spawn", created[0], run_id=refs[0].run_id, after=after, on_task=True)
        return refs
    names = {task.task_name for task in tasks}
    about = plural(len(refs), "task") + (f" named {tasks[0].task_name}" if len(names) == 1 else "")
    bulk = BulkAction(
        actor=by.actor, reason=by.reason, about=about, total=len(refs), changed=len(created), skipped=len(refs) - len(created),
    )  # fmt: skip
    record_whole_bulk(tx, bulk, created, action="spawn")
    return refs


def original(connection: Connection, task_id: str) -> Original:
    """Read a task that is to be copied.

    Raises:
        TaskNotFound: It does not exist.
    """
    row = connection.execute(
        """
        SELECT t.task_name, t.params, t.queue, r.priority, t.retry_strategy, t.max_attempts, t.steps, t.max_reclaims, r.run_id, t.meta
        FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.task_id = ?
        """,
        (task_id,),
    ).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    return Original(*row)


def rerun(tx: Transaction, task_id: str, old: Original, new: NewTask, by: Actor, *, edited: bool) -> TaskRef:
    """Spawn the copy of a task. If the original has failed, that counts as acknowledged."""
    tx.lock_tasks([task_id])
    new = new._replace(
        retry_strategy=old.retry_strategy,
        max_attempts=old.max_attempts,
        steps=old.steps,
        max_reclaims=old.max_reclaims,
        meta=old.meta,
    )
    [[ref]] = spawn(tx, [[new]])
    if ref.created:
        tx.execute(
            "UPDATE tasks SET acknowledged_run = last_attempt_run WHERE task_id = ? AND +state = 'failed' AND last_attempt_run = ?",
            (task_id, old.run_id),
        )
        after = f"task {ref.task_id}, with {'other' if edited else 'the same'} parameters"
        record(tx, by, "rerun", task_id, run_id=ref.run_id, after=after, on_task=True)
    return ref
