"""Carries out an operator's answer to a failed task that asks whether to resume or to run its undo steps.

The answer `again` is a requeue, and `fail` starts the undo steps. Both take effect in the transaction that gives
them. `store/undo/undo_question.py` asks the question.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from dura.base.clock import FOREVER
from dura.base.states import SleepCause, State
from dura.db.transaction import Transaction
from dura.errors import ActionRefused
from dura.store.claims.fencing import require_held
from dura.store.claims.settle import change_ending, fail, put_to_sleep, undo_first
from dura.store.operators import action_preview, requeue_checks
from dura.store.operators.audit_log import Actor
from dura.store.operators.outcomes_to_forget import Rewind
from dura.store.operators.requeue import requeue, requeue_members
from dura.store.operators.task_with_run import Seen, find_task
from dura.store.queries.engine_queries import readable
from dura.store.scheduling.concurrency_limits import free_shared_slot
from dura.store.steps.checkpoints import Holder
from dura.store.steps.failure_reasons import DECIDED, is_decided
from dura.store.steps.irreversible_steps import Effect, begun_or_unknown, dismiss, with_effect
from dura.store.undo import undo_question
from dura.store.undo.undo_question import AGAIN, FAIL, Asking
from dura.store.waits.wake_runs import make_pending
from dura.values.stored_json import decode, encode


def ask_instead(tx: Transaction, holder: Holder, reason: str) -> bool:
    """Make the caller's task ask instead of undoing its steps. Return False if it was cancelled meanwhile."""
    run = require_held(tx, holder.run_id, holder.token)
    if asks := tx.changes(
        "UPDATE tasks SET ending = NULL WHERE task_id = ? AND cancellation IS NULL", (run.task_id,)
    ):
        fail(tx, run, reason, retryable=False, asks=True)
    return bool(asks)


def ask_about_unreached(tx: Transaction, holder: Holder, reason: str) -> None:
    """Make the caller's task wait for an operator, because its replay has not reached an undo step."""
    fail(tx, require_held(tx, holder.run_id, holder.token), reason, retryable=False, asks=True)


def follow(tx: Transaction, task_id: str, answer: str, by: Actor, allow: Sequence[str]) -> None:
    """Resume an asking task with the children that it needs, or start its undo steps.

    Raises:
        ActionRefused: The answer cannot be carried out. Nothing was changed.
    """
    task, asking = find_task(tx, task_id), undo_question.find(tx.connection, task_id)
    if asking is None:
        raise task.refused("answer", "its question is damaged. Run `dura check`, or cancel the task")
    if objection := requeue_checks.objection(tx.connection, task, Rewind(is_answer=True)):
        raise task.refused("answer", objection)
    if answer == AGAIN:
        if plan := action_preview.plan_again(lambda read: read(tx.connection), tx.now, task_id):
            requeue_checks.require_for_plan(plan, allow)
            requeue_members(tx, plan.changed, replace(by, bulk=None), allow)
        requeue(tx, task_id, Seen(), Actor(), Rewind(allow=allow, is_answer=True))
        return
    undo_question.withdraw(tx, task_id)
    if asking.is_undoing:
        change_ending(tx, task_id, skips_unreached=True)
        if task.state == State.SLEEPING:
            make_pending(tx, task.run, State.SLEEPING, available_at=tx.now)
        return
    (reason,) = tx.execute(
        "SELECT failure_reason FROM runs WHERE run_id = ?", (asking.failed_run,)
    ).fetchone()
    dismiss(tx, task_id, asking.doubts)
    if task.cancellation is not None:  # The task has asked about a step in doubt on its way to that end.
        undo_first(tx, task.run, task.state, State.CANCELLED, "null")
    else:
        decided = encode(decode(reason) | {DECIDED: True}, "the failure reason")
        undo_first(tx, task.run, task.state, State.FAILED, decided)


def after_settled_doubt(tx: Transaction, task_id: str, *, has_resumed: bool) -> None:
    """Replace a task's question about a step that an operator has confirmed, without deciding anything.

    A task that was cancelled or has failed on purpose goes on to that end, unless another step is in doubt,
    or the descendant with the step `has_resumed`. Any other task asks what is left to decide.
    """
    task, asking = find_task(tx, task_id), undo_question.find(tx.connection, task_id)
    if asking is None or task.ending is not None:
        return  # The task is about to look at its steps anyway.
    if objection := requeue_checks.objection(tx.connection, task, Rewind(is_answer=True)):
        raise task.refused("answer", objection)
    (reason,) = tx.execute(
        "SELECT failure_reason FROM runs WHERE run_id = ?", (asking.failed_run,)
    ).fetchone()
    was_to_end = task.cancellation is not None or is_decided(decode(reason))
    if was_to_end and not (
        has_resumed or with_effect(begun_or_unknown(tx.connection, task_id), Effect.IN_DOUBT)
    ):
        follow(tx, task_id, FAIL, Actor(), allow=())
    else:
        undo_question.ask(tx, task.with_run(asking.failed_run).run, task.run.run_id, reason, is_undoing=False)


def wait_on(tx: Transaction, holder: Holder, asking: Asking) -> None:
    """End the caller's claim on a task that was woken while it asks, and let the task wait again."""
    run = require_held(tx, holder.run_id, holder.token)
    task = find_task(tx, run.task_id)
    if task.ending is not None:
        make_pending(tx, run, State.RUNNING, available_at=tx.now)
        return
    put_to_sleep(tx, run, SleepCause.EVENT, task.deadline_at or FOREVER, wake_event=asking.event)
    free_shared_slot(tx, run.task_id)
    # Release 2 stored the answer as an event, and left it to a worker. If it is refused now, the task asks again.
    for (payload,) in tx.execute(
        "DELETE FROM events WHERE event_name = ? RETURNING payload", (asking.event,)
    ).fetchall():
        given = readable(payload)
        if isinstance(given, dict) and given.get("answer") in (AGAIN, FAIL):
            with suppress(ActionRefused):
                follow(tx, run.task_id, given["answer"], Actor(actor=given.get("by")), allow=("*",))
