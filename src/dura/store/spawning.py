"""Spawns tasks for operators: new tasks, and copies of existing tasks, possibly with changed parameters.

The audit log never contains the parameters.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dura.base.display import plural
from dura.base.ids import new_id
from dura.db.audit import Actor, record, record_whole_bulk
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import TaskNotFound
from dura.records import BulkAction, TaskRef
from dura.store.discrepancies import undo_steps_left
from dura.store.new_task import USES
from dura.store.spawn import NewTask, spawn

if TYPE_CHECKING:
    from dura.records.plans import RerunPlan

_READ_AS: Final = {"priority": "r.priority", "kept_for": "COALESCE(t.kept_for, '')"}
"""The SQL for the inherited fields that are not simply a column of the task `t`. Its latest run is `r`."""


class Original(NamedTuple):
    """The values that a rerun copies from a task. The first worker to run the copy adds its limit and deadline."""

    name: str
    params: str
    queue: str
    priority: int
    run_id: str
    unchanged: Mapping[str, Any]
    """The other fields of `NewTask` that the copy inherits. An operator cannot change these."""


def spawn_audited(tx: Transaction, tasks: Sequence[NewTask], by: Actor) -> list[TaskRef]:
    """Spawn tasks, and write one audit entry that covers all newly created ones."""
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
        actor=by.actor, reason=by.reason, about=about, total=len(refs), changed=len(created),
        skipped=len(refs) - len(created),
    )  # fmt: skip
    record_whole_bulk(tx, bulk, created, action="spawn")
    return refs


def original(connection: Connection, task_id: str) -> Original:
    """Read the values that a rerun copies from a task.

    Raises:
        TaskNotFound: The task does not exist.
    """
    run_id, fields = _inherited(connection, task_id, [field for field, use in USES.items() if use.rerun])
    return Original(
        name=fields.pop("task_name"),
        params=fields.pop("params"),
        queue=fields.pop("queue"),
        priority=fields.pop("priority"),
        run_id=run_id,
        unchanged=fields,
    )


def rerun(
    tx: Transaction,
    task_id: str,
    old: Original,
    new: NewTask,
    by: Actor,
    *,
    edited: bool,
    plan: RerunPlan | None,
) -> TaskRef:
    """Spawn a copy of a task. If the original has failed and has no undo steps left, acknowledge its failure.

    With a `plan`, the copy starts with the outcomes that the plan keeps.
    """
    tx.lock_tasks([task_id, *(plan.children + plan.children_of_steps if plan else ())])
    [[ref]] = spawn(tx, [[new._replace(**old.unchanged)]])
    if ref.created:
        # The copy gets the original's scheduled time, but does not belong to the schedule.
        tx.execute(
            "UPDATE tasks SET scheduled_for = (SELECT scheduled_for FROM tasks WHERE task_id = ?) WHERE task_id = ?",
            (task_id, ref.task_id),
        )
        # Do not acknowledge a task with undo steps left, because the copy will not run them.
        if not undo_steps_left(tx.connection, task_id):
            tx.execute(
                "UPDATE tasks SET acknowledged_run = last_attempt_run WHERE task_id = ? AND +state = "
                "'failed' AND last_attempt_run = ?",
                (task_id, old.run_id),
            )
        after = f"task {ref.task_id}, with {'other' if edited else 'the same'} parameters"
        if plan is not None:
            from dura.store import kept_steps  # Imported late to keep spawning fast.

            kept_steps.copy(tx, plan, ref.task_id)
            after += f", from step {plan.step!r}"
        record(tx, by, "rerun", task_id, run_id=ref.run_id, after=after, on_task=True)
    return ref


def replacement_for(connection: Connection, task_id: str) -> NewTask:
    """Return the new task that replaces a task whose steps were undone."""
    _, fields = _inherited(connection, task_id, [field for field, use in USES.items() if use.replacement])
    return NewTask(task_id=new_id(), last_attempt_run=new_id(), **fields)


def _inherited(connection: Connection, task_id: str, fields: Sequence[str]) -> tuple[str, dict[str, Any]]:
    """Return the id of a task's latest run, and the task's values for these fields of `NewTask`."""
    columns = ", ".join(_READ_AS.get(field, f"t.{field}") for field in fields)
    row = connection.execute(
        (
            f"SELECT r.run_id, {columns} FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run WHERE "  # noqa: S608
            "t.task_id = ?"
        ),
        (task_id,),
    ).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    run_id, *values = row
    return run_id, dict(zip(fields, values, strict=True))
