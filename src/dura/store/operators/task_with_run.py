"""Reads a task with its latest run, for the operations that change a task from outside, and for their plans.

A caller can pass what its operator saw (`Seen`). The action is refused if that has changed since, so that it
applies either to what the screen showed or to nothing.
"""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dura.base.reserved_names import ENDED
from dura.base.states import OutcomeKind, SleepCause, State
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import ActionRefused, TaskNotFound
from dura.records import TaskRef
from dura.records.step_outcomes import Ending
from dura.store.claims.fencing import HAS_BEGUN
from dura.store.waits.wake_runs import RUN_COLUMNS, WAKE_KIND, Run

HAS_CHILDREN: Final = f"""COALESCE(
    (SELECT 1 FROM tasks c INDEXED BY tasks_children WHERE c.parent_id = t.task_id LIMIT 1),
    (SELECT 1 FROM checkpoints c INDEXED BY checkpoints_kind WHERE c.task_id = t.task_id AND c.kind IS NOT NULL
     AND c.kind IN ('{OutcomeKind.SPAWN}', '{OutcomeKind.STEP_SPAWN}') LIMIT 1)) IS NOT NULL"""  # noqa: S608 - constants
"""SQL for whether the task `t` has spawned a task, or has found one by its key."""

_COLUMNS: Final = f"""
    {RUN_COLUMNS}, t.state, r.claim_token, r.sleep_cause, {WAKE_KIND}, r.wake_event, t.undoes, t.ending,
    t.enqueue_at, t.deadline_at, t.by_name, t.debounce_key, t.former_key, t.parent_id, t.parent_step,
    t.cancellation, t.restarts, t.replaced_by, t.replaced_at, {HAS_BEGUN}, {HAS_CHILDREN},
    (SELECT 1 FROM waits w INDEXED BY waits_event_name WHERE w.event_name = '{ENDED}' || t.task_id LIMIT 1) IS NOT NULL
"""  # noqa: S608 - constants

_WITH_RUN: Final = "CROSS JOIN runs r ON r.run_id = t.last_attempt_run"

_RUN_WIDTH: Final = len(Run._fields)


class Seen(NamedTuple):
    """The run id and claim token that an operator saw. A field that is None is not compared."""

    run_id: str | None = None
    claim_token: int | None = None


class Task(NamedTuple):
    """A task and its latest run. Most fields are the columns of the same names."""

    run: Run
    state: str
    claim_token: int
    sleep_cause: str | None
    wake_kind: str | None
    """The `WaitKind` of what the run sleeps on, or None if it sleeps on no event."""
    wake_event: str | None
    undoes: bool
    """Whether the task's handler may have undo steps to run before the task ends."""
    ending: str | None
    """JSON of the outcome that the task gets after its undo steps, or None if it has not begun to undo."""
    enqueue_at: str
    deadline_at: str | None
    by_name: bool
    debounce_key: str | None
    former_key: str | None
    parent_id: str | None
    parent_step: str | None
    cancellation: str | None
    restarts: int
    replaced_by: str | None
    replaced_at: str | None
    has_begun: bool
    """Whether a worker may have called the task's function."""
    has_children: bool
    is_awaited: bool
    """Whether another task is waiting for this task alone, and not for its group."""

    @property
    def task_id(self) -> str:
        """The task's id."""
        return self.run.task_id

    @property
    def ref(self) -> TaskRef:
        """The task and its latest run, as the engine returns them."""
        return TaskRef(task_id=self.task_id, run_id=self.run.run_id, attempt=self.run.attempt, created=False)

    @property
    def is_unrelated(self) -> bool:
        """Whether the task has no parent, child or waiter, so that an action on it concerns no other task."""
        return not (self.parent_id or self.has_children or self.is_awaited)

    @property
    def may_owe_undo(self) -> bool:
        """Whether the task may have undo steps to run."""
        return bool(self.undoes and self.has_begun)

    @property
    def is_undoing(self) -> bool:
        """Whether the task has undo steps left to run, after a failure or a cancellation."""
        return (ending := self.read_ending()) is not None and not ending.is_undone

    @property
    def can_be_requeued(self) -> bool:
        """Whether the task has failed or was cancelled, and no other task has replaced it."""
        return self.state in (State.FAILED, State.CANCELLED) and not (self.replaced_by or self.replaced_at)

    @property
    def pauses_before_retry(self) -> bool:
        """Whether the task sleeps until the next attempt of its function, or of one of its steps."""
        return self.state == State.SLEEPING and self.sleep_cause == SleepCause.BACKOFF

    @property
    def family_cancellation(self) -> str:
        """The `cancellation` of the descendants that were cancelled with this task, or before its undo steps."""
        return self.cancellation or self.task_id

    def with_run(self, run_id: str) -> Task:
        """Return the task with the id of an earlier run in place of its latest run's."""
        return self._replace(run=self.run._replace(run_id=run_id))

    def read_ending(self) -> Ending | None:
        """Parse `ending`. If that is damaged, the task counts as one that has steps left to undo."""
        if self.ending is None:
            return None
        return Ending.if_readable(self.ending) or Ending(is_cancelled=False, reason={})

    def change_since(self, seen: Seen) -> str | None:
        """Return how the task's latest run or claim differs from what the operator saw, or None if it does not."""
        run = self.run
        if seen.run_id not in (None, run.run_id):
            return f"it has moved on to run {run.attempt} ({run.run_id}), which is {self.state}"
        if seen.claim_token is not None and seen.claim_token != self.claim_token:
            return f"run {run.run_id} {other_claim(self.claim_token, seen.claim_token)} and is {self.state}"
        return None

    def refused(self, action: str, why: str, *, superseded: bool = False) -> ActionRefused:
        """Return the error that says why `action` cannot be applied to this task."""
        return ActionRefused(
            f"cannot {action} task {self.task_id}: {why}", present=self.state, superseded=superseded
        )


def other_claim(token: int, seen: int) -> str:
    """Return a phrase for an error message that says how a run's claim token differs from the `seen` one."""
    if token < seen:
        return f"has no claim with the token {seen} (the store may have been restored from a backup)"
    return f"has been claimed {'again ' if seen else ''}in the meantime"


def find_task(tx: Transaction, task_id: str) -> Task:
    """Lock a task, and return it.

    Raises:
        TaskNotFound: The task does not exist.
    """
    tx.lock_tasks([task_id])
    if (task := read_task(tx.connection, task_id)) is None:
        raise TaskNotFound.of(task_id)
    return task


def find_as_seen(tx: Transaction, task_id: str, seen: Seen, action: str) -> Task:
    """Do what `find_task` does, but raise `ActionRefused` for `action` if the task has changed since it was seen."""
    task = find_task(tx, task_id)
    if change := task.change_since(seen):
        raise task.refused(action, f"{change}. Refresh and retry.", superseded=True)
    return task


def read_task(connection: Connection, task_id: str) -> Task | None:
    """Return a task, or None if it does not exist."""
    sql = f"SELECT {_COLUMNS} FROM tasks t {_WITH_RUN} WHERE t.task_id = ?"  # noqa: S608 - constants
    row = connection.execute(sql, (task_id,)).fetchone()
    return None if row is None else _task(row)


def read_tasks(connection: Connection, task_ids: Sequence[str]) -> list[Task]:
    """Return those of these tasks that exist, in the same order."""
    sql = f"""
        SELECT {_COLUMNS} FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value {_WITH_RUN}
        ORDER BY pick.key
    """  # noqa: S608 - constants
    return [_task(row) for row in connection.execute(sql, (json.dumps(task_ids),)).fetchall()]


def read_children(connection: Connection, parent_id: str, condition: str) -> list[Task]:
    """Return the children of a task that meet a condition, which is SQL about the child `t`, the oldest first."""
    sql = f"""
        SELECT {_COLUMNS} FROM tasks t INDEXED BY tasks_children {_WITH_RUN} WHERE t.parent_id = ? AND ({condition})
    """  # noqa: S608 - constants
    return sorted(map(_task, connection.execute(sql, (parent_id,)).fetchall()), key=lambda each: each.task_id)


def read_successor(connection: Connection, task_id: str) -> Task | None:
    """Return the task with this id or, if requeues have replaced it, its latest replacement."""
    found, passed = read_task(connection, task_id), {task_id}
    while found is not None and found.replaced_by and found.replaced_by not in passed:
        passed.add(found.replaced_by)
        found = read_task(connection, found.replaced_by)
    return found


def _task(row: Sequence[Any]) -> Task:
    return Task(Run(*row[:_RUN_WIDTH]), *row[_RUN_WIDTH:])
