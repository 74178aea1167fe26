"""Saves the effects of irreversible steps before a requeue, a restart or a cleanup deletes what shows them.

A finished irreversible step waives undo steps of its task and of the task's ancestors (see `irreversible.py`).
The evidence is the step's outcome, and the records of the spawns that lead to its task. Before those are
deleted, the effect is written into a row of `dura_calls` that stays.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import cache, partial
from typing import Final

from dura.base.states import OutcomeKind, State
from dura.db.connection import Connection
from dura.db.damage import fetch
from dura.db.transaction import Transaction
from dura.store.family import descendants
from dura.store.irreversible import (
    EARLIER,
    HAS_MARK,
    Begun,
    Effect,
    Mark,
    Spawns,
    for_ancestors,
    marked,
    of_descendants,
    with_effect,
)

_HAS_SPAWNED: Final = f"""(
    SELECT 1 FROM checkpoints c WHERE c.task_id = t.task_id AND c.kind IS NOT NULL
    AND c.kind IN ('{OutcomeKind.SPAWN}', '{OutcomeKind.STEP_SPAWN}') LIMIT 1)"""  # noqa: S608 - constants

_CHOSEN: Final = "FROM json_each(?) CROSS JOIN tasks t ON t.rowid = CAST(value AS INTEGER)"

_MAY_HAVE_EFFECTS: Final = f"""
    SELECT t.task_id, t.parent_step {_CHOSEN} WHERE t.independent IS NULL AND COALESCE(
        {HAS_MARK.format(task="t.task_id")}, {_HAS_SPAWNED},
        (SELECT 1 FROM tasks child WHERE child.parent_id = t.task_id LIMIT 1)) IS NOT NULL
"""  # noqa: S608 - constants

_PARENTS: Final = """
    SELECT task_id, state FROM tasks WHERE task_id IN (
        SELECT parent_id FROM tasks WHERE task_id = :task
        UNION ALL SELECT task_id FROM checkpoints WHERE child_id = :task)
"""

_FOUND_BY_KEY: Final = """
    SELECT t.task_id FROM checkpoints c CROSS JOIN tasks t ON t.task_id = c.child_id
    WHERE c.task_id = ? AND COALESCE(t.parent_id, '') != c.task_id AND t.independent IS NULL
"""


def before_requeue(tx: Transaction, task_id: str, *, goes_back: bool) -> None:
    """Save what a task's outcomes say about its irreversible steps, before a requeue deletes some of them.

    `goes_back` says whether the requeue may also delete the records of spawns.
    """
    effects = {each.row: each.effect for each in for_ancestors(tx.connection, task_id, has_stopped=True)}
    sql = "SELECT step_name FROM dura_calls WHERE task_id = ? AND effect IS NOT NULL"
    for (step,) in tx.execute(sql, (task_id,)).fetchall():
        if effects.get(step) is not Effect.IN_DOUBT:
            tx.execute(
                "UPDATE dura_calls SET effect = ?, doubt = NULL WHERE task_id = ? AND step_name = ?",
                (Mark.FINISHED if step in effects else None, task_id, step),
            )
    for each in with_effect(of_descendants(tx.connection, task_id), Effect.FINISHED) if goes_back else ():
        _inherit(tx, task_id, each.call, [each])


def across_restart(tx: Transaction, task_id: str) -> None:
    """Delete a task's rows in `dura_calls`, but keep for its ancestors what they say about irreversible steps.

    Call this before the task's outcomes are deleted.
    """
    steps = for_ancestors(tx.connection, task_id, has_stopped=True)
    # The task's own children keep their link to it. Those that it has found by their keys do not.
    for (child,) in tx.execute(_FOUND_BY_KEY, (task_id,)).fetchall():
        steps += with_effect(_of_family(tx.connection, child), Effect.FINISHED)
    tx.execute("DELETE FROM dura_calls WHERE task_id = ?", (task_id,))
    _inherit(tx, task_id, EARLIER, steps)


def before_removal(tx: Transaction, rows: Sequence[int]) -> None:
    """Give the effects of the tasks with these rowids, and of their families, to their parents that remain.

    A task that has found another by its idempotency key counts as its parent too.
    """
    connection, chosen = tx.connection, (json.dumps(rows),)
    if not rows or not (candidates := fetch(connection, _MAY_HAVE_EFFECTS, chosen)):
        return
    removed = {task_id for (task_id,) in fetch(connection, f"SELECT t.task_id {_CHOSEN}", chosen)}
    spawns_of = cache(partial(Spawns, connection))
    for task_id, parent_step in candidates:
        parents = connection.execute(_PARENTS, {"task": task_id}).fetchall()
        heirs = [(parent, state) for parent, state in parents if parent not in removed]
        if heirs and (steps := _of_family(connection, task_id)):
            for heir, state in heirs:
                call = None if state == State.COMPLETED else spawns_of(heir).call_of(task_id, parent_step)
                _inherit(tx, heir, call or EARLIER, steps)


def _of_family(connection: Connection, task_id: str) -> list[Begun]:
    members = [task_id, *(each.task_id for each in descendants(connection, task_id))]
    return [step for member in marked(connection, members) for step in for_ancestors(connection, member)]


def _inherit(tx: Transaction, task_id: str, call: str, steps: Iterable[Begun]) -> None:
    """Record that a task's call has led to these steps. One finished step outweighs all that are in doubt."""
    if (step := max(steps, key=lambda each: each.effect is Effect.FINISHED, default=None)) is None:
        return
    tx.execute(
        f"""
        INSERT INTO dura_calls (task_id, step_name, tried, effect, effect_of) VALUES (?, ?, 0, ?, ?)
        ON CONFLICT (task_id, step_name) DO UPDATE SET
            effect = excluded.effect, effect_of = excluded.effect_of, doubt = NULL
        WHERE COALESCE(dura_calls.effect, '') != '{Mark.FINISHED}'
        """,  # noqa: S608 - a constant
        (task_id, call, Mark.FINISHED if step.effect is Effect.FINISHED else Mark.BEGUN, step.step),
    )
