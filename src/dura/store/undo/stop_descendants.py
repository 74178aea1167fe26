"""Stops a task's family before the task runs its `on_failure` steps, so that no child ships after the refund.

`cancel.wind_up` says which members are cancelled. The ancestor sleeps until one member has ended, and then looks
at the whole family again. The transaction that finds nothing left to wait for sets `tasks.undo_began_at`. It
holds the ancestor's lock, which a requeue of a descendant takes too (see `store/undo/descendants.py`), so one of
the two always sees the other.
"""

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.base.clock import FOREVER, add_seconds
from dura.base.reserved_names import ENDED, FAMILY_STEP
from dura.base.states import SleepCause
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.store.claims.deadlines import may_have_undo_steps
from dura.store.claims.fencing import require_held
from dura.store.claims.settle import change_ending, fail, put_to_sleep
from dura.store.scheduling import concurrency_limits
from dura.store.steps.checkpoints import Holder
from dura.store.steps.irreversible_steps import Begun, begun_or_unknown
from dura.store.undo import descendants
from dura.store.undo.cancel import lock_family, wind_up
from dura.store.waits.wake_runs import LIMITED, record_awaited

_MAX_FUNCTION_WAIT_SECONDS: Final = 60.0
"""The longest sleep for the function of an ended member. Its return, or its worker's death, ends the sleep sooner."""

_PICKED: Final = "json_each(:tasks) pick CROSS JOIN tasks t ON t.task_id = pick.value"

_STANDINGS: Final = f"""
    SELECT t.task_id, t.ending IS NOT NULL AND t.state != 'running',
           CASE WHEN t.has_place IS NULL THEN t.limit_key END, t.terminal_at IS NULL
    FROM {_PICKED} ORDER BY pick.key DESC
"""  # noqa: S608 - a constant


class Awaited(NamedTuple):
    """The member for which a task has to wait, and the latest time at which to look again."""

    task_id: str
    until: str = FOREVER


def stop_or_sleep(tx: Transaction, holder: Holder) -> bool:
    """Stop the claimed task's family, and return whether it has stopped.

    If it has not, the run is put to sleep, which ends the claim.
    """
    task_id = require_held(tx, holder.run_id, holder.token).task_id
    earlier = tx.execute(
        "DELETE FROM waits WHERE task_id = ? AND step_name = ? RETURNING asked_at", (task_id, FAMILY_STEP)
    ).fetchall()
    if not (members := _own_members(tx, task_id)):
        return True
    live = [each.task_id for each in members if each.is_live]
    wind_up(tx, live, task_id)
    awaited = _unfinished(tx, task_id, live) or _executing(tx, [each.task_id for each in members])
    if awaited is None:
        return True
    sleep_for(tx, holder, awaited, since=earlier[0][0] if earlier else None)
    return False


def sleep_for(tx: Transaction, holder: Holder, awaited: Awaited, *, since: str | None = None) -> None:
    """Put the claimed run to sleep until a member has ended. It frees the slot of a limit above 1, for the members.

    `since` is when the task began to wait for its family, if it has only woken to look again.
    """
    run, event = require_held(tx, holder.run_id, holder.token), f"{ENDED}{awaited.task_id}"
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name, kind, subject, asked_at) "
        "VALUES (?, ?, ?, ?, 'family', ?, ?) "
        "ON CONFLICT (task_id, step_name) DO UPDATE SET event_name = excluded.event_name, subject = excluded.subject",
        (run.run_id, FAMILY_STEP, run.task_id, event, awaited.task_id, since or tx.now),
    )
    put_to_sleep(tx, run, SleepCause.EVENT, awaited.until, wake_event=event)
    if run.linked == LIMITED:
        concurrency_limits.free_shared_slot(tx, run.task_id)


def with_abandoned_calls(connection: Connection, task_id: str) -> list[tuple[str, str]]:
    """Return the task id and run id of each member that has a call which has timed out and not returned."""
    if not _waits_for_family(connection, task_id):
        return []
    members = [each.task_id for each in descendants.descendants(connection, task_id) if each.is_own]
    sql = f"""
        SELECT t.task_id, t.last_attempt_run FROM {_PICKED}
        WHERE (SELECT 1 FROM dura_calls c WHERE c.task_id = t.task_id AND c.abandoned > 0 LIMIT 1) IS NOT NULL
    """  # noqa: S608 - a constant
    return connection.execute(sql, {"tasks": json.dumps(members)}).fetchall() if members else []


def record_undo_begins(tx: Transaction, task_id: str) -> None:
    """Record that a locked task may call its `on_failure` steps from now on."""
    tx.execute(
        "UPDATE tasks SET undo_began_at = COALESCE(undo_began_at, ?) WHERE task_id = ?", (tx.now, task_id)
    )


def _waits_for_family(connection: Connection, task_id: str) -> bool:
    sql = "SELECT 1 FROM tasks WHERE task_id = ? AND undo_began_at IS NULL AND keeps_children IS NULL"
    return bool(connection.execute(sql, (task_id,)).fetchall())


def _own_members(tx: Transaction, task_id: str) -> list[descendants.Descendant]:
    if not _waits_for_family(tx.connection, task_id):
        return []
    return [each for each in lock_family(tx, task_id) if each.is_own]


def _unfinished(tx: Transaction, task_id: str, members: Sequence[str]) -> Awaited | None:
    """Return a member that can still have an effect, and mark it as awaited. The youngest probably ends last."""
    found = tx.execute(_STANDINGS, {"tasks": json.dumps(members)}).fetchall()
    rows = [row for *row, is_live in found if is_live]
    locks = descendants.held_limit_keys(tx.connection, task_id) if rows else ()
    for member, only_undoes, needed_key in rows:
        if needed_key not in locks and (not only_undoes or may_have_undo_steps(tx, member)):
            record_awaited(tx, member)
            return Awaited(member)
    return None


def _executing(tx: Transaction, members: Sequence[str]) -> Awaited | None:
    """Return a cancelled member whose function has not returned yet."""
    for member in sorted(concurrency_limits.executing_children(tx.connection).intersection(members)):
        tx.lock_tasks([member])
        if member in concurrency_limits.executing_children(tx.connection):
            return Awaited(member, add_seconds(tx.now, _MAX_FUNCTION_WAIT_SECONDS))
    return None


def record_undo_call(tx: Transaction, task_id: str, standing: Sequence[str] = ()) -> None:
    """Record that an undo step of a task may be called from now on. The caller holds the task's run."""
    change_ending(tx, task_id, is_intact=False, **({"irreversible": standing} if standing else {}))


def ask_about_doubts(
    tx: Transaction, holder: Holder, reason: str, seen: list[Begun], *, of_family: bool
) -> bool:
    """Make the task ask an operator about steps in doubt, instead of running its undo steps.

    Return False, and change nothing, if the state of those steps no longer matches `seen`.
    """
    run = require_held(tx, holder.run_id, holder.token)
    if begun_or_unknown(tx.connection, run.task_id, of_family=of_family) != seen:
        return False
    tx.execute("UPDATE tasks SET ending = NULL, deadline_at = NULL WHERE task_id = ?", (run.task_id,))
    fail(tx, run, reason, retryable=False, asks=True)
    return True
