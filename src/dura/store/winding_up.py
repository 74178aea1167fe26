"""Decides what becomes of the descendants of a task that is about to run its `on_failure` steps.

Each unfinished member is cancelled, unless nobody has waited for it and it has work that is due, such as a
receipt. Such a member gets the ancestor's id in `tasks.finishes_for`, and passes it on to the tasks that it
spawns. It cancels itself when it comes to a wait or to an irreversible step.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final

from dura.base.states import OutcomeKind, SleepCause
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.outcomes import Stored, group_in
from dura.store import family
from dura.store.cancelling import cancel_members, lock_family
from dura.store.waking import IS_STEP_WAIT

_PICKED: Final = "json_each(:tasks) pick CROSS JOIN tasks t ON t.task_id = pick.value"

_IS_HELD_UP: Final = f"""(
    (COALESCE(r.sleep_cause, '') = '{SleepCause.DELAY}' AND r.available_at > :now) OR (
        SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND {IS_STEP_WAIT} AND w.rate IS NULL
        AND w.unreached IS NULL AND CASE r.state
            WHEN 'sleeping' THEN r.wake_event IS NOT NULL AND r.available_at > :now AND (
                SELECT 1 FROM waits l WHERE l.task_id = t.task_id AND l.line_queue IS NOT NULL LIMIT 1) IS NULL
            WHEN 'running' THEN w.blocking_claim = r.claim_token OR (w.asked_at IS NOT NULL AND w.timeout_at > :now)
            END LIMIT 1) IS NOT NULL)"""  # noqa: S608 - constants
"""SQL for whether the task `t` with the run `r` is at a delay, a sleep or a wait.

A retry's pause, a limit and a rate do not count.
"""

_WORKING: Final = f"""
    SELECT t.task_id, t.parent_id, t.parent_step, t.finishes_for IS NULL AND {family.IS_AWAITED}, {_IS_HELD_UP},
           COALESCE(t.terminal_at, t.ending, t.cancellation) IS NULL
    FROM {_PICKED} CROSS JOIN runs r ON r.run_id = t.last_attempt_run ORDER BY pick.key
"""  # noqa: S608 - constants
"""Selects the `:tasks`. The last column says whether one is still at work, and has not been cancelled.

As a condition, it could make PostgreSQL read all tasks.
"""


def wind_up(tx: Transaction, members: Sequence[str], ancestor: str) -> None:
    """Cancel the locked members that are awaited or held up, and let the others finish for `ancestor`."""
    found = tx.execute(_WORKING, {"tasks": json.dumps(members), "now": tx.now}).fetchall()
    rows = [row for *row, is_working in found if is_working]
    groups = _groups(tx.connection, {parent for _, parent, *_ in rows})
    unwanted, finishing = [], []
    for task_id, parent, step, is_awaited, is_held_up in rows:
        if is_awaited or is_held_up or (parent, step) in groups:
            unwanted.append(task_id)
        else:
            finishing.append((ancestor, task_id))
    tx.executemany("UPDATE tasks SET finishes_for = ? WHERE task_id = ? AND finishes_for IS NULL", finishing)
    _cancel(tx, unwanted, ancestor)


def cancel_if_finishing(tx: Transaction, task_id: str) -> bool:
    """Cancel a locked task if an ancestor only lets it finish the work that is due. Return whether that is so.

    Call this when the task comes to a wait or to an irreversible step.
    """
    if (ancestor := family.finishes_for(tx.connection, task_id)) is None:
        return False
    _cancel(tx, [task_id], ancestor)
    wind_up(tx, [each.task_id for each in lock_family(tx, task_id) if each.is_own and each.is_live], ancestor)
    return True


def _groups(connection: Connection, parents: set[str]) -> set[tuple[str, str]]:
    """Return the `parent_id` and `parent_step` of each group of these tasks. A `ctx.map` waits for all its tasks."""
    rows = connection.execute(
        """
        SELECT c.task_id, c.checkpoint_name, c.state
        FROM json_each(?) pick CROSS JOIN checkpoints c INDEXED BY checkpoints_kind ON c.task_id = pick.value
        WHERE c.kind = 'group'
        """,
        (json.dumps(sorted(parents)),),
    ).fetchall()
    return {(parent, group_in(step, Stored(text, kind=OutcomeKind.GROUP))[0]) for parent, step, text in rows}


def _cancel(tx: Transaction, members: Sequence[str], ancestor: str) -> None:
    """Cancel members so that they come back if `ancestor` resumes after all."""
    if not members:
        return
    sql = "SELECT COALESCE(cancellation, task_id) FROM tasks WHERE task_id = ?"
    cancel_members(tx, members, tx.execute(sql, (ancestor,)).fetchone()[0], undo=True)
    # A later spawn with the key of a task that has finished nothing must not get that cancelled task.
    tx.execute(
        f"""
        UPDATE tasks SET former_key = idempotency_key, idempotency_key = NULL WHERE task_id IN (
            SELECT t.task_id FROM {_PICKED} WHERE t.idempotency_key IS NOT NULL
            AND (SELECT 1 FROM checkpoints c WHERE c.task_id = t.task_id LIMIT 1) IS NULL
            AND (SELECT 1 FROM dura_calls c WHERE c.task_id = t.task_id
                 AND COALESCE(c.effect, c.begun_at) IS NOT NULL LIMIT 1) IS NULL)
        """,  # noqa: S608 - constants
        {"tasks": json.dumps(members)},
    )
