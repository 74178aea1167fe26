"""What follows the end of an execution: the settlement that the worker stores, and the `ended` hooks.

An execution that stops without a result has one immutable `End`, which `settlement_of` turns into the
settlement. Before that, it stores how far the function has come, so that a cancelled task need not always be
replayed.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from dura.app.definitions.hooks import is_tracker
from dura.app.execution.execution import LOST, End, Execution, StopKind, ends_run
from dura.app.execution.failures.describe_failure import failure_of
from dura.app.execution.steps.changed_code_guard import CodeChanged
from dura.app.replay import undo_search
from dura.app.replay.replay import Replay, Stop
from dura.base.log import Stack, logger_of
from dura.base.states import State, UnfitKind
from dura.db.settlement import Settlement
from dura.db.transaction import Transaction
from dura.errors import EngineError, StoreError, Unfit
from dura.records import FullTaskInfo
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.records.step_outcomes import Owed
from dura.store.claims import fencing, settle
from dura.store.claims.claim import ClaimEnd
from dura.store.claims.deadlines import with_waits
from dura.store.claims.fencing import is_first_claim, require_held
from dura.store.queries import engine_queries
from dura.store.queries.task_info import full_info, is_last_attempt
from dura.store.steps import failure_reasons, task_history
from dura.store.steps.discrepancies import NewDiscrepancy
from dura.store.waits import events, waits
from dura.store.waits.wake_runs import Run
from dura.values.stored_json import decode, encode
from dura.workers import django_connections
lazy from dura.app.definitions.code_checksums import may_name

logger = logger_of("dura.app")

_ID: Final = re.compile(
    r"""
    [0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}
    | (?<![a-z0-9])(?=[a-z]*[0-9])[a-z0-9]{8,}
    | (?<=_)[a-z]{20,}  # The id of a tool call may happen to have no digit.
    """,
    re.VERBOSE | re.IGNORECASE,
)

_ID_OR_NUMBER: Final = re.compile(rf"{_ID.pattern} | (?<![a-z0-9])[0-9]+", _ID.flags)


def note_function_left(run: Execution) -> None:
    """Note that the function has returned or restarted its task. Raise `Stop` if the run has ended."""
    if run.stopped:
        raise Stop
    run.has_returned_or_restarted = True
    may_owe_nothing = run.definition.takes_context and not (run.needs_replay or run.has_unseen)
    if may_owe_nothing and (run.claim.fresh or _found_no_undos(run)):
        run.claim.note_nothing_owed()
    if run.refused:
        report_refused(run)


def settlement_of(run: Execution) -> Settlement | None:
    """Wait for the executing steps of a stopped run, and return the settlement for the worker to store.

    Returns None if nothing is left to store, as when the claim has ended or the run was deferred.
    """
    if run.outbox is not None and run.is_released:
        with suppress(EngineError):  # If the task resumes, its replay publishes the items.
            run.outbox.write()
    run.wait_for_steps()
    task, end = run.claim.task, run.stopped_by
    settlement = end.settlement
    if run.refused:
        report_refused(run)
    if run.claim.ended:
        return None
    if end.unfit is not None:
        # This code could not read a stored value, so the function stopped early. Its list of undo steps
        # may be incomplete, and is therefore not stored.
        delay = _defer(run, end.unfit)
        why, cures = str(end.unfit), ""
        if isinstance(end.unfit, CodeChanged):
            why, cures = end.unfit.change.what(), Stack("\n".join(end.unfit.change.advice()))
        logger.warning(
            "%s: this worker cannot run task %s, which returns to the queue and is due again in %.1f s: %s%s",
            task.name,
            task.task_id,
            delay,
            why,
            cures,
        )
        return None
    if run.claim.has_called or end.hung:
        may_be_cancelled = end.kind is StopKind.RESUME or run.is_unwinding
        if not (may_be_cancelled and spare_replay(run)):
            record_owed(run)
    elif settlement is not None:
        settlement = settlement._replace(not_called=True)
    if settlement is None:
        return None
    if (
        end.is_late
        and end.hung
        and undo_search.follows_result(run.replay)
        and run.replay.undos.takes_back_steps()
    ):
        run.report_discrepancy(NewDiscrepancy(DiscrepancyKind.UNDO_UNKNOWN))
    if end.is_late:
        # The waits are read only now, because the deadline may have been noticed on an event loop.
        with suppress(StoreError):
            explain = partial(with_waits, task_id=run.task_id, reason=settlement.reason)
            settlement = settlement._replace(reason=run.database.read(explain))
    if end.kind is StopKind.RETRY:
        # The store may find that a failed attempt was the last one, if the task was spawned with `max_attempts`.
        asks = not undo_search.owes_nothing(run.replay) and run.would_ask(on_purpose=end.on_purpose)
        settlement = settlement._replace(asks=asks, on_purpose=end.on_purpose)
    if run.reactions:
        settlement = settlement._replace(reactions=run.reactions)
    run.is_tracked = settlement.asks and _tells_trackers(run, end)
    if run.is_tracked:
        # The flag is stored because another process may end the task, and must not tell the trackers again.
        reason = decode(settlement.reason) | {failure_reasons.TRACKED: True}
        settlement = settlement._replace(reason=encode(reason, f"the failure reason of task {run.task_id}"))
    return settlement


@ends_run
def settle_now(run: Execution, change: Callable[[Transaction, Run], object]) -> None:
    """Commit `change`, which ends the claimed run, after checking that no failover has lost its outcomes."""

    def operation(tx: Transaction) -> None:
        run.require_steps(tx.connection)
        change(tx, require_held(tx, run.holder.run_id, run.holder.token))

    if run.outbox is not None:
        run.outbox.write()
    if not run.is_dry:
        run.database.write(operation)
        run.claim.end(ClaimEnd.SETTLED)


def call_ended_hooks(run: Execution, info: FullTaskInfo | None = None) -> None:
    """Call the `ended` hooks once, if this run has ended the task.

    `info` describes the ended task, and is read from the store by default.

    A failed task with `ask_before_undo` may be waiting for an operator instead. Only its `ErrorTracker`
    hooks are called then.
    """
    # `run.error` is read first, because another thread may clear it.
    hooks, task, noted = run.definition.app.hooks.ended, run.claim.task, run.error
    if run.is_reported:
        return
    try:
        has_ended = info is not None or run.database.read(
            partial(engine_queries.has_ended_in, run_id=task.run_id, token=run.holder.token)
        )
        asks = run.is_tracked and not has_ended
        if info is None and (has_ended or asks):
            info = run.database.read(partial(full_info, task_id=run.task_id))
    except EngineError as unread:
        logger.warning(
            "%s: the `ended` hooks of task %s could not be called: %s",
            task.name,
            task.task_id,
            unread,
        )
        return
    # Check again: after a timeout, both the timer's thread and the hung thread may get here.
    if info is None or run.is_reported:
        return
    run.is_reported, error = True, None
    if asks or info.state == State.FAILED:
        error = noted or failure_of(task.name, task.task_id, State.FAILED, info.failure_reason)
    if asks:
        hooks = tuple(filter(is_tracker, hooks))
    elif failure_reasons.holds(info.failure_reason, failure_reasons.TRACKED) and not run.is_tracked:
        hooks = tuple(hook for hook in hooks if not is_tracker(hook))
    # A hook may open a Django connection. For an async task, close it afterwards, because the hooks run
    # on a thread that is meant for dura's store calls.
    release = django_connections.close if run.definition.is_async else django_connections.renew
    for hook in hooks:
        try:
            hook(run.context, info, error)
        except Exception, SystemExit:
            logger.exception("%s: a hook raised an exception after task %s ended", task.name, task.task_id)
    release()


def report_refused(run: Execution) -> None:
    """Store a discrepancy (a warning for operators) for each context call that dura has rejected in this run.

    Nothing is stored if the task fails, since the failure already draws attention.
    """
    if run.stopped_by.kind is StopKind.FAIL:
        return
    refused, run.refused = run.refused.copy(), {}
    for name, why in refused.items():
        found = NewDiscrepancy(DiscrepancyKind.REFUSED_CALL, name)
        run.report_discrepancy(found, detail=f"The error was: {why}")


def record_unreached(run: Execution) -> None:
    """Store which finished steps the replay did not call, for the monitor.

    If one of them seems to have run again under another name, report a discrepancy.
    """
    replay = run.replay
    if replay.history.outcomes and replay.ending is None and run.definition.takes_context and not run.is_dry:
        unreached = replay.unreached()
        if unreached != list(replay.history.unreached):
            text = encode(unreached, "the names of steps") if unreached else None
            with suppress(StoreError):
                run.database.write(
                    lambda tx: fencing.record_unreached(tx, run.holder.run_id, run.holder.token, text)
                )
            if repeated := _repeated_step(replay, unreached):
                old, new = repeated
                found = NewDiscrepancy(DiscrepancyKind.REPEATED_STEP, old)
                run.report_discrepancy(found, detail=f"A replay skipped that step and ran {new!r} instead.")


def record_owed(run: Execution) -> None:
    """Store the undo steps that the function has registered, and where it is, for the task's next run.

    This is for runs that end in another way than by being parked at a wait. Parking stores them
    itself.
    """
    replay = run.replay
    may_owe = bool(replay.undos.registered) or run.stopped_by.hung or replay.undos.has_exits()
    has_unseen = replay.has_late_result or (run.definition.is_async and not replay.has_got_all_results())
    if replay.ending is not None:
        return
    if has_unseen and not run.stopped_by.hung:
        # The function may not have reached the undo step of its latest step. `after` should name that step,
        # and "" matches none. The task is thus replayed at its deadline.
        _store_owed(run, undo_search.owed(replay)._replace(after=""))
    elif may_owe or run.stopped_by.may_hide_undo or _notes_that_nothing_is_owed(run):
        _store_owed(
            run,
            undo_search.owed(replay, hung=run.stopped_by.hung)._replace(
                may_hide=run.stopped_by.may_hide_undo
            ),
        )


def spare_replay(run: Execution) -> bool:
    """Let a cancelled task skip its final replay if it has nothing to undo. Return whether it will skip it.

    That replay only serves to find undo steps, and it would repeat the code between the steps.
    """
    with suppress(StoreError):
        if _is_cancelled_without_undos(run):
            # With `hung=True`, the next run replays the function only as far as the recorded undo steps,
            # and there are none.
            _store_owed(run, undo_search.owed(run.replay, hung=True))
            return True
    return False


def is_stepless(run: Execution) -> bool:
    """Whether the task has had no step, wait, spawn or undo step so far, in any of its runs."""
    return not run.replay.has_begun() and _found_no_undos(run)


def may_register_undo(run: Execution) -> bool:
    """Whether the function or its helpers name `on_failure` or `on_exit`. True if in doubt."""
    if run.may_name_undo is None:
        run.may_name_undo = may_name(run.definition.fn, "on_failure", "on_exit")
    return run.may_name_undo


def _is_cancelled_without_undos(run: Execution) -> bool:
    replay = run.replay
    if not _found_no_undos(run):
        return False
    if replay.has_returned:
        # If a cancellation comes after an irreversible step, dura reports any work that is left. Only a
        # replay can show that there is none.
        is_complete = (
            not (replay.undos.irreversible or undo_search.owed(replay).open) and replay.has_got_all_results()
        )
        return is_complete and run.is_cancelled()
    if replay.has_begun():
        # A replay may get the result of a child that has completed, and go on to its undo step.
        if not (run.met_cancellation and undo_search.stands_at_call(replay)):
            return False
        if (awaited := replay.task_waits.get(replay.calls[-1])) is None:
            return True
        return (
            run.database.read(lambda connection: waits.completed(connection, run.task_id, *awaited)) is None
        )
    if not run.is_cancelled() or may_register_undo(run):
        return False
    # Only the task's first claim can be sure. An earlier worker may have got further in the function
    # without storing anything.
    is_first = partial(is_first_claim, task_id=run.task_id, token=run.holder.token)
    return run.database.read(is_first)


def _found_no_undos(run: Execution) -> bool:
    """Whether this execution has seen enough to tell that the task has no undo steps so far.

    That requires that it has got as far as the earlier runs, and that the function has seen every step's
    outcome.
    """
    is_working = run.definition.takes_context and run.replay.ending is None
    return is_working and not (run.needs_replay or run.has_unseen or undo_search.is_behind(run.replay))


def _notes_that_nothing_is_owed(run: Execution) -> bool:
    """Whether the run should store an empty list of undo steps, to show that the task has nothing to undo.

    The task may be cancelled or reach its deadline before its next run. With the empty list, it can then
    be ended without a replay, even by a pool that lacks its code.
    """
    if not (run.definition.takes_context and run.stopped_by.kind in (StopKind.RESUME, StopKind.RETRY)):
        return False
    noted = run.replay.history.owed
    return bool(run.claim.deadline_at) or undo_search.owed(run.replay).after != (noted and noted.after)


def _store_owed(run: Execution, owed: Owed) -> None:
    # The next run can do without this record, as it must after a crash.
    values = run.task_id, run.holder, owed, run.unstored_undos()
    if not run.is_dry:
        with suppress(*LOST):
            run.database.write(lambda tx: task_history.record_last_owed(tx, *values))


def _defer(run: Execution, why: Exception) -> float:
    """Return the run to the queue, so that a worker with another version of the code can claim it.

    Returns the seconds until the run is due again. Store errors are raised unchanged.
    """
    if run.is_dry:
        raise Stop
    run_id, token, _ = run.holder
    if isinstance(why, Unfit) and why.wait is not None:
        seems_used = run.replay.has_used(why.wait[0])
        delay = run.database.write(
            lambda tx: events.defer_for_payload(tx, run_id, token, why, seems_used=seems_used)
        )
    elif isinstance(why, Unfit) and why.delays_undo:
        delay = run.database.write(lambda tx: settle.defer(tx, run_id, token, str(why), UnfitKind.UNDO_STEP))
    elif isinstance(why, CodeChanged):
        not_called = not run.claim.has_called
        delay = run.database.write(
            lambda tx: settle.defer_for_change(tx, run_id, token, str(why), why.change, not_called=not_called)
        )
    else:
        delay = run.engine.defer_run(run_id=run_id, claim_token=token, unfit=str(why))
    run.claim.end(ClaimEnd.DEFERRED)
    return delay


def _tells_trackers(run: Execution, end: End) -> bool:
    """Whether `ErrorTracker` hooks should be told of this failure before the task has ended.

    That is so if this was the last attempt. The task then waits for an operator's decision, which may
    take long.
    """
    if run.replay.ending is None and any(map(is_tracker, run.definition.app.hooks.ended)):
        with suppress(StoreError):
            is_last = partial(is_last_attempt, task_id=run.task_id)
            return end.kind is StopKind.FAIL or run.database.read(is_last)
    return False


def _repeated_step(replay: Replay, unreached: Iterable[str]) -> tuple[str, str] | None:
    """Return (old name, new name) of a step that this run seems to have repeated under a new name, or None.

    `unreached` lists the finished steps of earlier runs that this run has not called. Such a step alone
    proves nothing, since a deploy may have removed it. A new step must also have its name, apart from an id
    or a number.
    """
    history, calls = replay.history, list(replay.calls)
    missed = sorted(
        step for step in set(unreached).difference(history.unreached) if history.outcomes[step].kind is None
    )
    known = {*history.outcomes, *history.waits, *history.attempts}
    rejoined = max((place for place, call in enumerate(calls) if call in known), default=0)
    # Names that differ in a random id are always suspicious. Names that differ in a number, such as `try 1`
    # and `try 2`, are often correct. They count only if the old step belongs to this attempt, and if the
    # function went on from the new step to a call that an earlier run also made.
    for varying, old, made in (
        (_ID, missed, calls),
        (_ID_OR_NUMBER, [step for step in missed if step in history.of_this_attempt], calls[:rejoined]),
    ):
        by_shape = {varying.sub("\0", step): step for step in old}
        for call in made if old else ():
            is_new = call in replay.finished and call not in known
            if is_new and (step := by_shape.get(varying.sub("\0", call))):
                return step, call
    return None
