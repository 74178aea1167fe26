"""What follows the end of an execution: the settlement that the worker stores, and the `ended` hooks.

An execution that stops without a result has one immutable `End`, which `settlement_of` turns into the
settlement. Before that, it stores how far the function has come, so that a cancelled task need not always be
replayed.
"""

from contextlib import suppress
from functools import partial

from dura.app.definitions.hooks import is_tracker
from dura.app.execution.execution import Execution
from dura.app.execution.failures.describe_failure import UndoHeldUp, failure_of
from dura.app.execution.failures.failures import LOST
from dura.app.execution.lifecycle import End, Report, StopKind
from dura.app.execution.steps.changed_code_guard import CodeChanged
from dura.app.replay import undo_search
from dura.app.replay.replay import Stop
from dura.base.log import Stack, logger_of
from dura.base.states import State, UnfitKind
from dura.db.settlement import Settlement
from dura.errors import EngineError, StoreError, Unfit
from dura.records import FullTaskInfo
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.records.step_outcomes import Owed
from dura.store.claim_state.held_claim import ClaimEnd
from dura.store.claims import settle
from dura.store.claims.deadlines import with_waits
from dura.store.claims.fencing import is_first_claim
from dura.store.queries import engine_queries
from dura.store.queries.task_info import full_info, is_last_attempt
from dura.store.steps import failure_reasons, task_history
from dura.store.steps.discrepancies import NewDiscrepancy
from dura.store.waits import events
from dura.values.stored_json import decode, encode
from dura.workers import django_connections

logger = logger_of("dura.app")


def note_function_left(run: Execution) -> None:
    """Note that the function has returned or restarted its task. Raise `Stop` if the run has ended."""
    run.lifecycle.note_return()
    may_owe_nothing = run.definition.takes_context and not run.failures.undo_evidence
    if may_owe_nothing and (run.claim.fresh or _found_no_undos(run)):
        run.claim.note_nothing_owed()
    if run.failures.misused:
        report_refused(run)


def settlement_of(run: Execution) -> Settlement | None:
    """Wait for the executing steps of a stopped run, and return the settlement for the worker to store.

    Returns None if nothing is left to store, as when the claim has ended or the run was deferred.
    """
    if run.store.outbox is not None and run.lifecycle.is_released:
        with suppress(EngineError):  # If the task resumes, its replay publishes the items.
            run.store.outbox.write()
    run.steps.threads.wait()
    task, end = run.claim.task, run.lifecycle.stopped_by
    settlement = end.settlement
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
        may_be_cancelled = end.kind is StopKind.RESUME or run.lifecycle.is_unwinding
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
        run.store.report_discrepancy(NewDiscrepancy(DiscrepancyKind.UNDO_UNKNOWN))
    if end.is_late:
        # The waits are read only now, because the deadline may have been noticed on an event loop.
        with suppress(StoreError):
            explain = partial(with_waits, task_id=run.task_id, reason=settlement.reason)
            settlement = settlement._replace(reason=run.database.read(explain))
    if end.kind is StopKind.RETRY:
        # The store may find that a failed attempt was the last one, if the task was spawned with `max_attempts`.
        asks = not undo_search.owes_nothing(run.replay) and run.failures.would_ask(on_purpose=end.on_purpose)
        settlement = settlement._replace(asks=asks, on_purpose=end.on_purpose)
    if run.failures.reactions:
        settlement = settlement._replace(reactions=run.failures.reactions)
    if settlement.asks and _tells_trackers(run, end):
        run.lifecycle.note_trackers_due()
        # The flag is stored because another process may end the task, and must not tell the trackers again.
        reason = decode(settlement.reason) | {failure_reasons.TRACKED: True}
        settlement = settlement._replace(reason=encode(reason, f"the failure reason of task {run.task_id}"))
    return settlement


def call_ended_hooks(run: Execution, info: FullTaskInfo | None = None) -> None:
    """Call the `ended` hooks once, if this run has ended the task.

    `info` describes the ended task, and is read from the store by default.

    A failed task with `ask_before_undo` may be waiting for an operator instead. Only its `ErrorTracker`
    hooks are called then.
    """
    # `run.failures.error` is read first, because another thread may clear it.
    hooks, task, noted = run.definition.app.hooks.ended, run.claim.task, run.failures.error
    if run.lifecycle.is_reported:
        return
    is_tracked = run.lifecycle.report is Report.TRACKERS_DUE
    try:
        has_ended = info is not None or run.database.read(
            partial(engine_queries.has_ended_in, run_id=task.run_id, token=run.holder.token)
        )
        asks = is_tracked and not has_ended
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
    if info is None or run.lifecycle.is_reported:
        return
    run.lifecycle.note_reported()
    error = None
    if asks or info.state == State.FAILED:
        error = noted or failure_of(task.name, task.task_id, State.FAILED, info.failure_reason)
    if asks:
        hooks = tuple(filter(is_tracker, hooks))
    elif failure_reasons.holds(info.failure_reason, failure_reasons.TRACKED) and not is_tracked:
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
    if run.lifecycle.stopped_by.kind is StopKind.FAIL:
        return
    for name, why in run.failures.take_refused().items():
        found = NewDiscrepancy(DiscrepancyKind.REFUSED_CALL, name)
        run.store.report_discrepancy(found, detail=f"The error was: {why}")


def record_owed(run: Execution) -> None:
    """Store the undo steps that the function has registered, and where it is, for the task's next run.

    This is for runs that end in another way than by being parked at a wait. Parking stores them
    itself.
    """
    replay = run.replay
    may_owe = bool(replay.undos.registered) or run.lifecycle.stopped_by.hung or replay.undos.has_exits()
    has_unseen = replay.has_late_result or (run.definition.is_async and not replay.has_got_all_results())
    if replay.ending is not None:
        return
    if has_unseen and not run.lifecycle.stopped_by.hung:
        # The function may not have reached the undo step of its latest step. `after` should name that step,
        # and "" matches none. The task is thus replayed at its deadline.
        _store_owed(run, undo_search.owed(replay)._replace(after=""))
    elif may_owe or run.lifecycle.stopped_by.may_hide_undo or _notes_that_nothing_is_owed(run):
        _store_owed(
            run,
            undo_search.owed(replay, hung=run.lifecycle.stopped_by.hung)._replace(
                may_hide=run.lifecycle.stopped_by.may_hide_undo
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
        return is_complete and run.lifecycle.is_cancelled()
    if replay.has_begun():
        # A replay may get the result of a child that has completed, and go on to its undo step.
        stands_at_call = run.lifecycle.stopped_by.met_cancellation and undo_search.stands_at_call(replay)
        return stands_at_call and not run.waits.has_completed(replay.calls[-1])
    if not run.lifecycle.is_cancelled() or run.failures.may_register_undo():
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
    return is_working and not (run.failures.undo_evidence or undo_search.is_behind(run.replay))


def _notes_that_nothing_is_owed(run: Execution) -> bool:
    """Whether the run should store an empty list of undo steps, to show that the task has nothing to undo.

    The task may be cancelled or reach its deadline before its next run. With the empty list, it can then
    be ended without a replay, even by a pool that lacks its code.
    """
    if not (
        run.definition.takes_context and run.lifecycle.stopped_by.kind in (StopKind.RESUME, StopKind.RETRY)
    ):
        return False
    noted = run.replay.history.owed
    return bool(run.claim.deadline_at) or undo_search.owed(run.replay).after != (noted and noted.after)


def _store_owed(run: Execution, owed: Owed) -> None:
    # The next run can do without this record, as it must after a crash.
    values = run.task_id, run.holder, owed, run.store.unstored_undos()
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
    elif isinstance(why, UndoHeldUp):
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
