"""Finds the finished work of descendants that new tasks do again if their ancestor repeats its spawns.

To the ancestor, a `ctx.map` is one finished step. But repeating it repeats every step of every child,
under new idempotency keys, so a plan must count those steps too.
"""

import re
from collections.abc import Collection
from typing import Final

from dura.base.states import TERMINAL, OutcomeKind, State
from dura.db.connection import Connection
from dura.records.action_previews import Fate, TaskPlan
from dura.store.operators.outcomes_to_forget import Past
from dura.store.operators.task_with_run import Task, read_tasks
from dura.store.spawning.idempotency_keys import GIVEN_KEY
from dura.store.steps.irreversible_steps import Spawns

_CHILDREN: Final = f"""
    SELECT t.task_id, {GIVEN_KEY} FROM tasks t INDEXED BY tasks_children
    WHERE t.parent_id = ? AND t.replaced_by IS NULL
"""  # noqa: S608 - a constant

_ID: Final = re.compile("[0-9a-f]{32}")
"""Matches a task's id or a `ctx.step_key`. A key that contains one is different under a new parent."""


def respawned(
    connection: Connection, task_id: str, repeated: Collection[str], *, keeps_id: bool
) -> list[TaskPlan]:
    """Return the descendants whose finished steps new tasks may repeat, each with those steps in `repeated`.

    A child that the new spawn finds again by its key is left out, together with its descendants.

    Args:
        connection: A connection to the store.
        task_id: The task that repeats some of its calls.
        repeated: The names of those calls.
        keeps_id: Whether the task itself repeats them, and not a copy or a replacement.
    """
    if not (children := _not_found_again(connection, task_id, keeps_id=keeps_id)):
        return []
    # A step's spawns are stored before its outcome, so they may be kept although the step runs again.
    sql = "SELECT checkpoint_name, in_step FROM checkpoints WHERE task_id = ? AND kind = ?"
    in_steps = connection.execute(sql, (task_id, OutcomeKind.STEP_SPAWN)).fetchall()
    calls, spawns = set(repeated), Spawns(connection, task_id)
    calls |= {spawn for spawn, step in in_steps if step in calls}
    generation = [each for each in children if spawns.call_of(each.task_id, each.parent_step or "") in calls]
    found: list[TaskPlan] = []
    while generation:
        found += map(_plan, Past.read_all(connection, generation))
        parents = [each.task_id for each in generation if each.has_children]
        generation = [
            child for each in parents for child in _not_found_again(connection, each, keeps_id=False)
        ]
    return [each for each in found if each.repeated]


def _not_found_again(connection: Connection, parent_id: str, *, keeps_id: bool) -> list[Task]:
    rows = connection.execute(_CHILDREN, (parent_id,)).fetchall()
    task_ids = [task_id for task_id, key in rows if key is None or (not keeps_id and _ID.search(key))]
    return read_tasks(connection, sorted(task_ids)) if task_ids else []


def _plan(past: Past) -> TaskPlan:
    """List a task's finished steps, without its undo steps. A completed plain job is one step."""
    task, ending = past.task, past.task.read_ending()
    undo_steps = ending.undo_steps if ending else ()
    steps = tuple(each.step for each in past.outcomes if each.kind is None and each.step not in undo_steps)
    is_finished_job = task.state == State.COMPLETED and not (task.undoes or steps)
    return TaskPlan(
        task_id=task.task_id,
        run_id=task.run.run_id,
        name=task.run.name,
        state=task.state,
        fate=Fate.STAYS_ENDED if task.state in TERMINAL else Fate.GOES_ON,
        repeated=(task.run.name,) if is_finished_job else steps,
    )
