"""Tasks that a step of another one spawns: one, or a group with many.

A step that spawns a group has its outcome as soon as the first tasks exist: the name of the group, and how many tasks it will have. The
others follow in transactions of their own. After a crash, the next run counts them and goes on.
"""

from __future__ import annotations

import json
from collections.abc import Container, Sequence
from typing import Final, NamedTuple

from dura.errors import Unfit
from dura.store import checkpoints
from dura.store.checkpoints import Holder
from dura.store.connection import Connection
from dura.store.lookup import group_members, refuse_ending
from dura.store.outcomes import Stored, write
from dura.store.spawn import NewTask, spawn
from dura.store.transaction import Transaction
from dura.store.transitions import require_held
from dura.store.waking import CHILDREN_ENDED

BATCH: Final = 500
"""Tasks that one transaction spawns. That takes about five milliseconds."""


class Group(NamedTuple):
    """The tasks that a step has spawned, or will."""

    parent_id: str
    step: str
    """As in their `parent_step`."""
    size: int

    @classmethod
    def read(cls, parent_id: str, step: str, stored: Stored) -> Group:
        """The group in the outcome of a step.

        Raises:
            Unfit: The step has done something else.
        """
        found = json.loads(stored.value or "null")
        if type(found) is not dict or "dura.group" not in found:
            raise Unfit(
                f"step {step!r} has an outcome that is no group of tasks. Give the new step another name."
            )
        return cls(parent_id, **found["dura.group"])

    @property
    def event(self) -> str:
        """What a run waits for that waits for the end of all of them."""
        return f"{CHILDREN_ENDED}{self.parent_id}/{self.step}"


def spawn_child(tx: Transaction, parent_id: str, step: str, holder: Holder, new: NewTask) -> Stored:
    """Spawn a task as a step of another one. The step's outcome is the new task's id."""
    require_held(tx, holder.run_id, holder.token)
    known = checkpoints.look(tx.connection, parent_id, step, holder)
    if known is None:
        [[ref]] = spawn(tx, [[new._replace(parent_id=parent_id, parent_step=step)]])
        known = _keep(tx, parent_id, step, holder, f'"{ref.task_id}"')
    return known


def begin_group(
    tx: Transaction, parent_id: str, step: str, holder: Holder, size: int, first: Sequence[NewTask]
) -> Stored:
    """Spawn the first tasks of a group. Returns the step's outcome (see `Group.read`)."""
    run = require_held(tx, holder.run_id, holder.token)
    known = checkpoints.look(tx.connection, parent_id, step, holder)
    if known is None:
        # A task that was requeued from scratch, or that restarts itself, has spawned others in this step before.
        group = Group(parent_id, step, size)
        if members(tx.connection, group):
            group = group._replace(step=f"{step} (attempt {run.attempt})")
        _add(tx, group, first)
        outcome = json.dumps({"dura.group": {"step": group.step, "size": size}})
        known = _keep(tx, parent_id, step, holder, outcome)
    return known


def continue_group(tx: Transaction, group: Group, holder: Holder, more: Sequence[NewTask]) -> None:
    """Spawn more tasks of a group. Only the run that holds the parent does so, so none is spawned twice."""
    require_held(tx, holder.run_id, holder.token)
    refuse_ending(tx.connection, group.parent_id)
    _add(tx, group, more)


def _add(tx: Transaction, group: Group, new: Sequence[NewTask]) -> None:
    spawn(tx, [[each._replace(parent_id=group.parent_id, parent_step=group.step) for each in new]])


def _keep(tx: Transaction, parent_id: str, step: str, holder: Holder, outcome: str) -> Stored:
    write(tx, parent_id, step, outcome, holder.run_id)
    tx.invalidates_claims = True
    return Stored(outcome)


def members(connection: Connection, group: Group, failed: Container[str] = ()) -> list[str]:
    """The ids of the tasks that a group has so far, in order. `failed`: those whose failure the parent has seen."""
    return list(group_members(connection, group.parent_id, group.step, failed))


def results(connection: Connection, task_ids: Sequence[str]) -> list[str]:
    """The results (JSON) of completed tasks."""
    rows = connection.execute(
        """
        SELECT t.completed_payload FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value ORDER BY one.key
        """,
        (json.dumps(task_ids),),
    )
    return [result for (result,) in rows]


def failures(connection: Connection, task_ids: Sequence[str]) -> list[tuple[str, str, str]]:
    """The state of tasks that did not complete, and the reason of their last failure (JSON): name, state, reason.

    Somebody may have requeued them since.
    """
    return connection.execute(
        """
        SELECT t.task_name, t.state, COALESCE((
            SELECT r.failure_reason FROM runs r WHERE r.task_id = t.task_id AND +r.state = 'failed' ORDER BY r.attempt DESC LIMIT 1
        ), 'null')
        FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value ORDER BY one.key
        """,
        (json.dumps(task_ids),),
    ).fetchall()
