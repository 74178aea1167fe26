"""Stores what has become of a step: its outcome, its failed calls, and the marks of an irreversible step.

Each outcome is recorded in the `Replay` after its commit. Unless a function says otherwise, it ends the
execution and raises `Stop` if the claim is lost, the task is being cancelled, or the store fails.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, cast

from dura.app.definitions.step_options import StepCall
from dura.app.execution.execution import LOST, Execution, ends_run
from dura.app.execution.failures.describe_failure import error_of_call, in_one_line, outcome_of_failure
from dura.app.replay.replay import Stop
from dura.base.clock import add_seconds
from dura.base.log import logger_of
from dura.base.text.display import printable
from dura.db.transaction import Transaction, claims_version
from dura.errors import LeaseLost, NotStorable, StoreError, TaskCancelledError
from dura.records.step_outcomes import CANCELLED, CallKind, Entry, Mark, Provenance, Stored
from dura.store.claims import fencing
from dura.store.claims.engine_calls import CACHE_SECONDS
from dura.store.claims.fencing import NO_LONGER_HELD
from dura.store.claims.leases import renew_lease
from dura.store.claims.outage_retry import LastingError, may_recur
from dura.store.queries import engine_queries
from dura.store.steps import (
    checkpoint_rows,
    checkpoints,
    irreversible_steps,
    once_steps,
    step_attempts,
    task_history,
)
from dura.store.steps.checkpoints import Result
from dura.store.undo import cancel

logger = logger_of("dura.app")


def is_live(run: Execution) -> bool:
    """Whether the store has very recently confirmed the claim, so that a step can begin without `find_step`."""
    return run.live_version == claims_version.value and monotonic() < run.live_until


def is_only_overdue(run: Execution) -> bool:
    """Whether `is_live` is false only because time has passed, so that `confirm_claims` can replace `find_step`."""
    has_aged = run.live_version == claims_version.value and 0 < run.live_until <= monotonic()
    return has_aged and not _may_have_late_outcomes(run)


def confirm_claims(runs: Sequence[Execution]) -> None:
    """Make `is_live` true, with one read, for those of a pool's runs that may continue. This ends no run."""
    database, version = runs[0].database, claims_version.value
    with suppress(StoreError):  # `find_step` gets the same error, and handles it.
        run_ids = [run.holder.run_id for run in runs]
        live = database.read_without_snapshot(partial(fencing.live_claims, run_ids=run_ids))
        for run in runs:
            is_held = live.get(run.holder.run_id) == (run.holder.token, False)
            if is_held and database.last_break() == run.checked_break and is_only_overdue(run):
                run.live_version, run.live_until = version, monotonic() + CACHE_SECONDS


@ends_run
def find_step(run: Execution, step: str) -> Stored | None:
    """Check in the store that the run still holds its claim and may call the step.

    Returns the step's outcome if a worker with an earlier claim has stored one since this run began, and
    otherwise None.
    """
    if run.dry is not None:
        return run.dry.find_step(step)
    version = claims_version.value
    if (latest := run.database.last_break()) != run.checked_break:
        # The connection was broken, so check that a failover has not lost any outcome that this step
        # builds on.
        run.database.read(run.require_steps)
        run.checked_break = latest
    found = run.database.read_without_snapshot(
        partial(checkpoints.check_and_read_outcome, task_id=run.task_id, step=step, holder=run.holder)
    )
    if found is None:
        run.live_version, run.live_until = version, monotonic() + CACHE_SECONDS
    return found


def save_outcome(run: Execution, step: str, outcome: Stored, was: str | None) -> Stored:
    """Store a step's outcome, and return the outcome that is now in the store.

    An ordinary result takes a fast path, on which one statement stores the results of several runs.
    """
    if (result := plain_result(run, step, outcome, was)) is not None:
        version = claims_version.value
        try:
            if run.outbox is not None:
                run.outbox.write()
            kept = run.database.write(checkpoints.keep_all, result)
        except LOST:
            pass  # `save_outcome_alone` below gets the same error, and handles it.
        else:
            if note_saved(run, result, outcome, kept, version):
                return outcome
    return save_outcome_alone(run, Entry(step, outcome, was))


def save_outcome_alone(run: Execution, entry: Entry) -> Stored:
    """Store one outcome without the fast path of `save_outcome`, and return the outcome that is now in the store."""
    if (stored := save_outcomes(run, [entry]).get(entry.step)) is None:
        raise Stop
    return stored


def plain_result(run: Execution, step: str, outcome: Stored | None, was: str | None) -> Result | None:
    """Prepare a step's outcome for the fast path, which stores the results of several runs in one statement.

    Returns the `Result` to pass to `checkpoints.keep_all`. Returns None for outcomes that need the slow
    path: failures, and those of renamed steps, undo steps, unkeyed sends and `once` steps, and the first one after
    the registration of an undo step. This does not access the store.
    """
    if outcome is None or not (outcome.kind is was is None) or outcome.value is None:
        return None
    registrations, claim = run.replay.undos.unstored, run.claim
    if (
        run.holder.undoing
        or run.is_dry
        or run.doubted.get(step)
        or (registrations and registrations.is_behind)
    ):
        return None
    began = code = role = None
    if (call := claim.handler.steps.get(step)) is not None and not call.is_poll:
        began, code, role = call.began, run.definition.step_checksums.of(step), call.step.role
    result = claim.result_of(run.database, run.task_id, run.holder, step, outcome.value, began, code, role)
    if step in run.sends:
        return None if run.sends[step] else result._replace(call=CallKind.SEND)
    return result


def note_saved(run: Execution, result: Result, outcome: Stored, kept: object, version: int) -> bool:
    """Update the run after a batched write of step results, and return whether this step's result was stored.

    Args:
        run: The execution.
        result: What was passed to `checkpoints.keep_all` for this step.
        outcome: The step's outcome, to record in the replay.
        kept: What `checkpoints.keep_all` returned for this step.
        version: The value of `claims_version` before the write. While it is unchanged, the next step may
            skip its check of the claim.
    """
    if not isinstance(kept, Stored) or kept.value is not result.value:
        return False
    database, claim = run.database, run.claim
    if kept.renew_at:
        claim.note_renewal(kept.renew_at)
    run.claim.handler.note_outcome(result.step)
    run.replay.record(result.step, outcome)
    if database.may_lose_commits:
        claim.note_stored(database, (result.step,))
        if database.last_break() != run.checked_break:
            return True
    # The commit has shown that the run still holds its claim, so the next step may skip `find_step`.
    if not _may_have_late_outcomes(run):
        run.live_version, run.live_until = version, monotonic() + CACHE_SECONDS
    return True


@ends_run
def save_outcomes(run: Execution, entries: Sequence[Entry]) -> dict[str, Stored]:
    """Store the outcomes of steps in the given order, and return them by step name.

    The write is retried while the store is temporarily failing. If the store permanently rejects a
    result, the step gets no outcome, and the next run asks an operator for it.
    """
    if (dry := run.dry) is not None:
        return {step: dry.keep(step, outcome) for step, outcome, _ in entries if outcome is not None}
    try:
        return run.retry_during_outage(entries[0].step, partial(_append, run, entries))
    except LastingError as error:
        if len(entries) > 1:
            return {step: outcome for each in entries for step, outcome in save_outcomes(run, [each]).items()}
        [entry] = entries
        if entry.outcome is None or entry.outcome.kind is not None:
            raise
        logger.warning("%s: task %s: %s", run.claim.task.name, run.task_id, error)
        refusal = NotStorable(str(error))
        if (step := _call_of(run, entry.step)) is not None:
            record_lost_result(run, step, refusal)
            run.pause()
            return {}
        call = run.claim.handler.steps.get(entry.step)
        run.last_calls[entry.step] = (
            failed_call(run, entry.step, entry.was or entry.step, refusal),
            None if call is None else call.result_form(),
        )
        failed = outcome_of_failure(refusal, 1, undoes=run.holder.undoing)
        return save_outcomes(run, [entry._replace(outcome=failed)])


def save_with_changes(
    run: Execution,
    step: StepCall,
    call: Callable[[Transaction], tuple[Stored, Sequence[str]]],
) -> Stored:
    """Call the function of a `ctx.transaction`, and store its outcome in the same transaction.

    Args:
        run: The execution.
        step: The step. Its function is not called if it already has an outcome.
        call: Runs the function. It returns the outcome, and the ids of the tasks that the function
            spawned.
    """
    name, holder, database = step.name, run.holder, run.database

    def as_holder[R](use: Callable[[Any], R], operation: object) -> R:
        try:
            return use(operation)
        except NO_LONGER_HELD as error:
            # End the run here, and not around the whole transaction. The step's function may raise the
            # same errors about another task, and those must not end this run.
            raise run.lose(error) from error

    try:
        with database.transaction() as tx:
            look = partial(checkpoints.check_and_read_outcome, task_id=run.task_id, step=name, holder=holder)
            outcome: Stored | None = as_holder(database.read, look)
            spawned: Sequence[str] = ()
            if outcome is None:
                outcome, spawned = call(tx)
                if (attempt := run.executing()) is not None and attempt.was_stopped:
                    raise Stop  # The function swallowed a `Stop`, so its changes are incomplete.
                database.require_open(tx)
            # On PostgreSQL, another worker can take over the run until this call has locked its row.
            as_holder(database.write, run.held)
            if spawned:
                # If the task was cancelled before its row was locked, the cancellation missed these
                # children, which are not committed yet. Handle them now.
                database.write(
                    lambda tx: cancel.record_children_of_step(
                        tx, run.task_id, spawned, is_undo=holder.undoing or step.is_exit
                    )
                )
            run.committing.add(name)
            entries, took = [Entry(name, outcome, step.was)], _durations(run, [name])
            provenances = _provenances(run, entries)
            database.write(
                lambda tx: task_history.append(tx, run.task_id, holder, entries, took, {}, provenances)
            )
            if (changes := run.unstored_undos()) is not None:
                database.write(partial(step_attempts.record_undo_steps, task_id=run.task_id, changes=changes))
    except StoreError as error:
        # It is safe to call the step again: its changes and its result were committed together, or not at
        # all.
        if may_recur(error):
            raise  # The error counts as a failed attempt of the step, unless it is an outage.
        raise run.lose(error) from error
    if changes is not None:
        run.replay.undos.note_stored(changes)
    run.note_stored({name: outcome})
    return outcome


def forget_outcome(run: Execution, step: str) -> None:
    """Delete the stored outcome of a step."""
    run.change(checkpoint_rows.forget, step)
    run.claim.forget_stored(step)


@ends_run
def mark_irreversible(run: Execution, step: StepCall) -> None:
    """Record that an irreversible step is about to be called.

    A concurrent cancellation either sees this record, or prevents the call.
    """
    if run.is_dry:
        return
    form = step.result_form()
    kind = Mark.TRANSACTION if step.is_transaction else Mark.BEGUN
    position = None if run.holder.undoing else run.replay.undos.position()

    def operation(tx: Transaction) -> bool:
        task_id = run.held(tx)
        if not run.holder.undoing:
            engine_queries.refuse_ending(tx.connection, task_id)
            if run.claim.task.linked and cancel.cancel_if_finishing(tx, task_id):
                return False
        irreversible_steps.mark(tx, task_id, step.first_name, kind, form, position, is_once=step.is_once)
        return True

    if not run.write_own(operation):
        raise TaskCancelledError(f"task {run.task_id} is being cancelled")


def record_declined(run: Execution, step: StepCall) -> None:
    """If the step is irreversible, record that its latest call had no effect."""
    if step.is_irreversible and not run.is_dry:
        # Ignore a failure of this write, so that the call's outcome is not lost. Without the record,
        # operators at worst get a needless question.
        with suppress(*LOST):
            run.database.write(
                lambda tx: irreversible_steps.record_declined(tx, run.held(tx), step.first_name)
            )


@ends_run
def failed_call(run: Execution, step: str, first_name: str, error: BaseException) -> step_attempts.Failure:
    """Return the record of a step call that has just failed: its attempt number, start, end and error."""
    database, call = run.database, run.claim.handler.steps.get(step)
    ended = database.stopwatch()
    began, number = (ended, 1) if call is None else (min(call.began, ended), call.count()[0])
    # On PostgreSQL, reading the time is a query. It is retried, so that an outage does not leave the
    # failure uncounted.
    now = run.retry_during_outage(step, database.now)
    ended_at = add_seconds(now, min(ended - database.stopwatch(), 0.0))
    return step_attempts.Failure(
        first_name, number, add_seconds(ended_at, began - ended), ended_at, error_of_call(error)
    )


@ends_run
def record_lost_result(run: Execution, step: StepCall, refusal: NotStorable) -> str:
    """Record that a step has returned a result which cannot be stored, and return the present time.

    The step is not called again until an operator decides. If it is irreversible, it counts as finished.
    """
    name, database = step.first_name, run.database
    call, form = failed_call(run, step.name, name, refusal), step.result_form()
    before, reason = run.replay.history.attempts_of(name), printable(in_one_line(refusal))

    def operation(tx: Transaction) -> None:
        step_attempts.postpone(tx, run.holder, name, before, 0, reason, None, call, form)
        once_steps.record_lost_result(tx, run.task_id, name, call.began_at, is_once=step.is_once)
        # The rejected result may be one that an operator entered, so discard the question that they answered.
        once_steps.withdraw_question(tx, run.task_id, step.name)

    run.retry_during_outage(name, partial(database.write, operation))
    run.replay.record_attempts(name, before._replace(due_at=None, begun_at=call.began_at))
    return database.now()


def _may_have_late_outcomes(run: Execution) -> bool:
    """Whether an earlier worker or call may still be executing. Only `find_step` finds what that stores."""
    return bool(run.claim.task.reclaims or run.has_abandoned or run.replay.history.attempts)


def _append(run: Execution, entries: Sequence[Entry]) -> dict[str, Stored]:
    """Store outcomes in order, and return what the store now holds for these steps.

    If another caller has stored a step's outcome first, that outcome is returned.
    """
    claim, took = run.claim, _durations(run, [entry.step for entry in entries])
    provenances = _provenances(run, entries)
    failed = [run.last_calls[entry.step] for entry in entries if entry.step in run.last_calls]
    finishing = {entry.step for entry in entries if entry.outcome not in (None, CANCELLED)}
    resolved = list(filter(None, map(run.doubted.get, finishing)))

    def operation(tx: Transaction) -> dict[str, Stored] | LeaseLost:
        if claim.lease_seconds is not None:
            renew_lease(tx, run.holder.run_id, run.holder.token, claim.lease_seconds)
        stored = task_history.append(tx, run.task_id, run.holder, entries, took, run.sends, provenances)
        for call, result_form in failed:
            step_attempts.record_last_call(tx, run.task_id, run.holder.run_id, call, result_form)
        # Clear the "in doubt" marks of the `once` steps that now have outcomes. If the claim was lost,
        # keep them, since they may be about another worker's call.
        for step, given_by in () if isinstance(stored, LeaseLost) else resolved:
            once_steps.resolve(tx, run.task_id, step.name, step.names, given_by)
        return stored

    if run.outbox is not None:
        run.outbox.write()
    if isinstance(stored := run.write_own(operation, finishing), LeaseLost):
        raise stored
    for entry in entries:
        run.last_calls.pop(entry.step, None)
        run.sends.pop(entry.step, None)
        if entry.step in run.doubted:
            run.doubted[entry.step] = None
    run.note_stored(stored)
    return stored


def _durations(run: Execution, steps: Iterable[str]) -> dict[str, int]:
    """Return for how many microseconds each of these steps has been executing.

    Polls are left out, as they count as waits.
    """
    now, calls = run.database.stopwatch(), run.claim.handler.steps
    return {
        step: round((now - call.began) * 1e6)
        for step in steps
        if (call := calls.get(step)) is not None and not call.is_poll
    }


def _provenances(run: Execution, entries: Sequence[Entry]) -> dict[str, Provenance | None]:
    found = {}
    for step, _, _ in entries:
        if (call := run.claim.handler.steps.get(step)) is not None:
            found[step] = call.provenance()
        elif (resolved := run.doubted.get(step)) is not None:  # An operator has said what its result was.
            found[step] = Provenance(run.definition.step_checksums.of(step), resolved[0].role)
    return found


def _call_of(run: Execution, step: str) -> StepCall | None:
    """Return the call whose result is being stored, or None if the step is one of dura's own."""
    if (resolved := run.doubted.get(step)) is not None:
        return resolved[0]
    call = run.claim.handler.steps.get(step)
    return None if call is None else cast("StepCall", call.step)
