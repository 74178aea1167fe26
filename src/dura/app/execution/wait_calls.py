"""Carries out the waits of an execution, and the waits for a rate limit, whose rules are in `rate_limits`.

At a wait, the run gets the outcome, keeps its worker for a moment (a "stay"), or is parked.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dura.app.execution.execution import Execution, ends_run
from dura.app.execution.failures.to_settlement import record_unreached
from dura.app.execution.spawn_calls import recorded
from dura.app.replay import undo_search
from dura.app.replay.replay import SKIP, Stop
from dura.base.clock import FOREVER, seconds_between, system_clock
from dura.base.reserved_names import RATE_STEP, WaitKind
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import StoreError, TaskCancelledError
from dura.records.step_outcomes import Stored
from dura.store.claims.claim import ClaimEnd
from dura.store.queries import engine_queries
from dura.store.scheduling import rate_limits
from dura.store.scheduling.concurrency_limits import is_slot_wanted
from dura.store.scheduling.rate_limits import Demand, Turn
from dura.store.steps import checkpoint_rows, once_steps, step_attempts, task_history
from dura.store.steps.discrepancies import record_dropped_answer
from dura.store.undo import cancel
from dura.store.waits import messages, waits
from dura.store.waits.waits import Look, Wait, has_happened, may_stay

_LONG_HISTORY: Final = 50
"""The number of stored outcomes at which a task's history counts as long.

A run with a long history keeps its worker during a short wait, since a replay would cost more.
"""

_DEADLINE_MARGIN: Final = 1.0
"""A run that keeps its worker during a wait gives it up this many seconds before the task's deadline.

If it still had the worker at the deadline, its pool would treat the run as hung.
"""

_MAX_SLEEP_SECONDS: Final = 0.05
"""The longest wait for a rate-limit slot, in seconds, that a thread spends sleeping.

For a longer wait, the run gives up its worker and is woken later.
"""

_OF_TASKS: Final = (WaitKind.TASK, WaitKind.CHILDREN)


def wait_for(run: Execution, wait: Wait) -> Stored:
    """Return the outcome of a wait, or park the run if it has not ended."""
    return _recorded(run, wait) or _stay_or_park(run, [wait]).outcomes[wait.step]


def wait_for_all(run: Execution, wanted: Sequence[Wait]) -> list[Stored]:
    """Return the outcomes of all these waits, in their order, or park the run if one has not ended."""
    found = {each.step: outcome for each in wanted if (outcome := _recorded(run, each)) is not None}
    if left := [each for each in wanted if each.step not in found]:
        found |= _stay_or_park(run, left).outcomes
    return [found[each.step] for each in wanted]


def resolve_or_park(
    run: Execution,
    wanted: Sequence[Wait],
    *,
    parks: bool | None = True,
    until: str = FOREVER,
    first_only: bool = False,
) -> Look:
    """Store and return the outcomes of the waits that have ended, or else park the run and raise `Stop`.

    Args:
        run: The execution.
        wanted: The waits to check.
        parks: Whether the run may be parked. None means that it prefers to keep its worker, and is only
            parked if its queue is paused or limited, or another task needs its slot.
        until: The latest time at which a parked run is woken.
        first_only: Whether to store only the outcome of the wait that ended first.
    """
    if run.stopped:
        raise Stop  # A step on another thread has failed, and must be retried first.
    if run.new_steps is not None and run.new_steps.unchecked:
        run.new_steps.note_places([each.step for each in wanted])
    limit = run.definition.limit
    if parks is None and limit is not None and limit.only_running and _keeps_others_waiting(run):
        parks = True
    if run.dry is not None:
        return run.dry.resolve_waits(wanted, parks=parks)
    found = _look(run, wanted, parks, until, first_only=first_only)
    if found.parked:
        record_unreached(run)
        raise run.stop()
    return found


def completed_result(run: Execution, wait: Wait) -> Stored | None:
    """In a replay that collects undo steps, return the result of a completed task that no run has received.

    The function needs it to reach the undo step for that task's work. The result is not stored, so that every
    such replay knows that it is ahead of what the task has done.
    """
    skipping = run.replay.skipping
    if not run.collects_undos or run.replay.call(wait.step) is not SKIP or wait.kind not in _OF_TASKS:
        return None
    assert skipping is not None
    if (
        found := run.read(
            lambda connection: waits.completed(connection, wait.task_id, wait.kind, wait.subject)
        )
    ) is not None:
        skipping.note_ahead()
    return found


def ask_again(run: Execution, asking: Wait, *, has_changed: bool = False) -> None:
    """Discard a person's answer to `ctx.ask` and ask again, since it is invalid or the question has changed."""

    def operation(tx: Transaction) -> None:
        waits.lock_awaited(tx, [asking])
        checkpoint_rows.forget(tx, run.held(tx), asking.step)
        waits.resolve_waits_or_park(tx, [asking], parks=False)
        if has_changed:
            record_dropped_answer(tx, run.task_id, run.claim.task.name, asking.step)

    if run.dry is not None:
        run.dry.ask_again(asking.step, has_changed=has_changed)
    run.claim.forget_stored(asking.step)
    run.write(operation)


def reject_message(run: Execution, receiving: Wait, refuser: messages.Refuser, why: str) -> None:
    """Reject the message that a `ctx.receive` step has received, so that the step can receive another one."""
    if run.dry is not None:
        run.dry.set_aside(receiving.step, why)
    run.claim.forget_stored(receiving.step)
    run.write(partial(waits.set_aside, receiving=receiving, refuser=refuser, why=why))
    run.replay.record(receiving.step, None)


def admit_task(run: Execution, demand: Demand) -> None:
    """Take a slot under the task's rate limit before its function is called.

    A task that resumes, with stored outcomes or waits, has already used a slot and needs no other.

    Raises:
        Stop: No slot is free, so the run is parked until its reserved time.
    """
    replay = run.replay
    replay.forget_wait(RATE_STEP)
    if not (replay.history.outcomes or replay.history.waits or _is_free(run, RATE_STEP)):
        turn = _take(run, demand, partial(rate_limits.start_or_park, demand=demand))
        if turn.position is None:
            raise run.park()


def admit_step(run: Execution, step: str, demand: Demand) -> Wait | None:
    """Ask the step's rate limit for a slot, and return None if the step may be called now.

    Otherwise, a later time is reserved for the step. The result is then a `Wait` that ends at that time.
    """
    if _is_free(run, step):
        return None
    # If the step is already waiting, read first: many steps may be waiting, and a read is cheaper than a
    # write.
    turn = None
    if step in run.replay.history.waits:
        now = run.guarded(run.database.now)
        turn = run.read(
            partial(rate_limits.waiting_turn, task_id=run.task_id, step=step, event=demand.event, now=now)
        )
    if turn is None:
        turn = _take(run, demand, partial(rate_limits.take_slot, step=step, demand=demand))
    return run.wanted(step, demand.target, turn.seconds) if turn.position is None else None


def _recorded(run: Execution, wait: Wait) -> Stored | None:
    if wait.kind in _OF_TASKS:
        run.replay.task_waits[wait.step] = wait.kind, wait.subject
    return completed_result(run, wait) or recorded(run, wait.step)


@ends_run
def _look(
    run: Execution, wanted: Sequence[Wait], parks: bool | None, until: str, *, first_only: bool
) -> Look:
    claim, queue = run.claim, run.claim.task.queue
    if claim.deadline_at and not claim.ending:
        until = min(until, claim.deadline_at)
    doubted = {
        each.step: each.event for each in wanted if each.question is not None and each.step in run.doubted
    }

    may_be_finishing = run.claim.task.linked and any(each.kind is not WaitKind.RATE for each in wanted)

    def operation(tx: Transaction) -> Look | None:
        waits.lock_awaited(tx, wanted)
        leaves = engine_queries.is_restricted(tx.connection, queue) if parks is None else parks
        if tx.is_remote:
            waits.read_ahead(tx, wanted[0])
        if not claim.ending:
            engine_queries.refuse_ending(tx.connection, run.task_id)
        # A `once` step whose effect is unknown waits for an operator's answer. That answer is not the
        # step's outcome, so it is not stored as one. The wait remains until the step has acted on it.
        if answered := [step for step, event in doubted.items() if once_steps.is_answered(tx, event)]:
            return Look(dict.fromkeys(answered, Stored("null")), tx.now)
        found = waits.resolve_waits_or_park(tx, wanted, parks=leaves, until=until, first_only=first_only)
        if found.parked:
            if run.definition.takes_context and run.replay.ending is None:
                # A cancellation or a deadline needs to know that the stored undo steps are complete.
                step_attempts.record_owed(tx, run.task_id, undo_search.owed(run.replay))
            task_history.record_unreached_waits(tx, run.task_id, _unreached_waits(run))
        is_held_up = found.parked or not found.outcomes
        if may_be_finishing and is_held_up and cancel.cancel_if_finishing(tx, run.task_id):
            return found if found.parked else None
        return found

    if run.outbox is not None:
        run.outbox.write()
    if (found := run.write_own(operation)) is None:
        raise TaskCancelledError(f"task {run.task_id} is being cancelled")
    if found.parked:
        run.claim.end(ClaimEnd.PARKED)
    # A wait that only precedes a step's call, such as a poll interval, has no stored outcome to record.
    polls = {each.step for each in wanted if each.step in doubted or each.kind in waits.PRECEDES_CALL}
    run.note_stored({step: outcome for step, outcome in found.outcomes.items() if step not in polls})
    return found


def _unreached_waits(run: Execution) -> dict[str, bool]:
    """Return `{wait's name: is it unreached}` for the stored waits whose "unreached" flag must be updated.

    A wait is unreached if the function has not called it in this run, for example after a deploy.
    """
    replay = run.replay
    return {step: not was for step, was in replay.history.waits.items() if was == (step in replay.asked)}


def _stay_or_park(run: Execution, wanted: Sequence[Wait]) -> Look:
    """Return the outcomes of all these waits, or park (suspend) the run.

    A parked task is replayed from the start, so parking at every wait takes quadratic time. A run with a
    long history therefore first "stays": it waits briefly on its worker, unless the pool needs that
    worker.

    A stay costs two writes. The first begins the waits, and the second stores their outcomes or parks the
    run.
    """
    pool, replay, seconds = run.claim.pool, run.replay, 0.0
    is_long = len(replay.history.outcomes) + len(replay.finished) >= _LONG_HISTORY
    if pool is not None and is_long:
        with suppress(StoreError):  # The write below gets the same error, and handles it.
            seconds = pool.seconds_to_wait_in_place()
    if pool is None or not seconds or not all(_may_end_within(each, seconds) for each in wanted):
        return run.alone(resolve_or_park, run, wanted)
    first = run.alone(partial(resolve_or_park, run, wanted, parks=None))
    if not (left := [each for each in wanted if each.step not in first.outcomes]):
        return first
    with suppress(StoreError):
        if first.due_at != FOREVER:
            seconds = min(seconds, seconds_between(run.database.now(), first.due_at))
        pool.wait_in_place(seconds, partial(_is_stay_over, run, left.copy(), first.due_at))
    last = run.alone(resolve_or_park, run, left)
    return last._replace(outcomes=first.outcomes | last.outcomes)


def _is_stay_over(run: Execution, left: list[Wait], due_at: str) -> bool:
    """Whether a run that keeps its worker during these waits should stop doing so.

    That is so when all waits have ended, or for example when the task's deadline is near. Waits that have
    ended are removed from `left`, so that they are not read again.
    """
    database, deadline = run.database, run.claim.deadline_at
    now = database.now()
    if run.stopped or now >= due_at or (deadline and seconds_between(now, deadline) <= _DEADLINE_MARGIN):
        return True

    def read(connection: Connection) -> bool:
        while left and has_happened(connection, left[-1]):
            left.pop()
        return not left or not may_stay(connection, left[-1], run.claim.task.queue)

    return database.read(read)


def _keeps_others_waiting(run: Execution) -> bool:
    """Whether another task is waiting for the concurrency-limit slot that parking this run would free."""
    with suppress(StoreError):  # The caller's next write gets the same error, and handles it.
        return run.database.read(partial(is_slot_wanted, task_id=run.claim.task.task_id))
    return False


def _may_end_within(wait: Wait, seconds: float) -> bool:
    if wait.kind is WaitKind.SLEEP:
        return wait.timeout_seconds is not None and wait.timeout_seconds <= seconds
    return wait.question is None  # People take longer.


def _is_free(run: Execution, step: str) -> bool:
    return run.policy is not None and run.policy.is_free(step)


def _take(run: Execution, demand: Demand, take: Callable[..., Turn]) -> Turn:
    """Request a rate-limit slot, and return the store's answer. If a slot is granted, sleep until it begins."""
    database = run.database
    # Sleeping would not move an injected clock.
    patience = _MAX_SLEEP_SECONDS if database.options["clock"] is system_clock else 0.0

    def operation(tx: Transaction) -> tuple[Turn, float]:
        asked_at = database.stopwatch()
        turn = take(tx, holder=run.holder, patience=patience)
        return turn, asked_at + turn.seconds

    turn, begins_at = run.write(operation)
    if turn.position is not None:
        if (early := begins_at - database.stopwatch()) > 0:
            time.sleep(min(early, patience))
        # The store spaces calls by the times of their slots. So if this call begins late, move its slot to
        # match. On a busy machine, that write delays the call again, so check up to three times.
        for _ in range(3):
            now = database.stopwatch()
            if (late := now - begins_at) <= demand.margin / 2:
                break
            # Assume that the write below takes another `late` seconds.
            with suppress(StoreError):
                database.write(
                    partial(rate_limits.delay_slot, demand=demand, position=turn.position, seconds=late)
                )
            begins_at = now + late
    return turn
