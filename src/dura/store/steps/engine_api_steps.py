"""The checkpoints, waits and sleeps of a handler that calls `DurableEngine` itself, without a context."""

from collections.abc import Callable
from itertools import count
from typing import Any, Final, NamedTuple, NoReturn

from dura.base.argument_checks import check_integer, check_name, check_optional_name, check_wait_name
from dura.base.log import Once, logger_of
from dura.base.reserved_names import WaitTarget
from dura.db.backend import Backend
from dura.db.damaged_values import decoded_value
from dura.db.transaction import claims_version
from dura.errors import InvalidRunState, InvalidValue, LeaseLost, StepConflict, StoreError, WorkflowSuspended
from dura.records.step_outcomes import Stored
from dura.store.claim_state.held_claim import (
    CUT_OFF,
    Claim,
    ClaimEnd,
    claim_on,
    current,
    end_claim,
    find_claim,
)
from dura.store.claims.outage_retry import OutageRetries, may_be_temporary
from dura.store.steps import checkpoints
from dura.store.steps.checkpoints import Holder, Result, check_and_read_outcome
from dura.store.waits.waits import Wait, resolve_waits_or_park
from dura.values.stored_json import encode, is_scalar

logger = logger_of("dura")

_warned: Final = Once()
"""The task names for which the warning about a duplicate step name has been logged."""


_MAX_NAME_CHARACTERS: Final = 1_000
"""Maximum length of a checkpoint's name that is recorded in a failure. A longer name is left out."""


_MAX_CHAINED_ERRORS: Final = 10
"""How many exceptions of a `raise ... from ...` chain are searched for a checkpoint. A chain may be a cycle."""


_FAILURE: Final = "__checkpoint__"
"""The attribute of an exception that holds its `_Failure`."""


_call_numbers: Final = count()


class _Failure(NamedTuple):
    """The call of `checkpoint` that has raised an exception.

    The exception carries this note. A note on the claim would have to refer to the exception, to tell it from
    later ones, and that would keep a caught exception alive with all its frames.
    """

    task_id: str
    step_name: str
    call: int
    """The number of the call. A nested call has a higher number than the call around it."""


def checkpoint(
    database: Backend,
    task_id: str,
    step_name: str,
    fn: Callable[[], object],
    owner_run_id: str | None,
    claim_token: int | None,
) -> Any:
    """Return a step's stored result, or else call `fn` and store its result. See `DurableEngine.checkpoint`."""
    call = next(_call_numbers)
    try:
        holder, claim = _holder(database, task_id, owner_run_id, claim_token)
        began = None
        if claim is not None:
            began = database.stopwatch()
            claim.handler.note_move(began)
        found = _find(database, task_id, step_name, holder, claim)
        if found is not None:
            _note_return(task_id, step_name)
            return result_of_step(database, found.value, task_id, step_name)
        if claim is None:
            value = fn()
        else:
            try:
                claim.engine_calls.note_in_checkpoint(step_name)
                value = fn()
            finally:
                claim.engine_calls.note_in_checkpoint("")
            if claim.process_is_exiting and claim.is_cut_off():
                raise SystemExit(CUT_OFF)
        text = encode(value, f"the result of step {step_name!r} of task {task_id}")
        kept: Stored | LeaseLost
        if holder is None:
            kept = database.write(
                lambda tx: checkpoints.keep(tx, task_id, step_name, text, None, owner_run_id)
            )
        else:
            known = claim or find_claim(holder.run_id, holder.token)
            result = known.result_of(
                database, task_id, holder, step_name, text, began, cached=claim is not None
            )
            kept = _keep_with_retries(database, known, result)
        if isinstance(kept, LeaseLost):
            raise kept
        _note_return(task_id, step_name)
        if kept.value is text and is_scalar(value):
            return value
        return result_of_step(database, kept.value, task_id, step_name)
    except BaseException as error:
        _note_failure(error, task_id, step_name, call)
        raise


def result_of_step(database: Backend, stored: str | None, task_id: str, step_name: str) -> Any:
    """Decode the stored result of a step."""
    return decoded_value(stored, database.path, f"the result of step {step_name!r} of task {task_id}")


def wait(
    database: Backend,
    run_id: str,
    token: int | None,
    task_id: str,
    step_name: str,
    target: WaitTarget,
    seconds: float | None,
) -> Stored | None:
    """Return the outcome of a step that waits for an event for at most `seconds`, or park the run and return None."""
    claim = find_claim(run_id, token)
    wanted = Wait(
        run_id=run_id, token=token, lease_seconds=claim.lease_seconds, task_id=task_id,
        step=check_wait_name(check_name(step_name, "step_name")), event=target.event, kind=target.kind,
        timeout_seconds=seconds,
    )  # fmt: skip
    found = database.write(lambda tx: resolve_waits_or_park(tx, [wanted]))
    if found.parked:
        end_claim(database, run_id, ClaimEnd.PARKED)
        return None
    claim.note_stored(database, (step_name,))
    _note_return(task_id, step_name, target.event)
    return found.outcomes[step_name]


def suspend(database: Backend, run_id: str, task_id: str) -> NoReturn:
    """End the handler of a run that has been parked."""
    if (claim := claim_on(database, run_id)) is not None:
        claim.engine_calls.note_signalled()
    raise WorkflowSuspended(task_id)


def require_no_transaction(database: Backend, task_id: str, step_name: str) -> None:
    """Refuse a step that may suspend the task while the calling thread has an open transaction."""
    if database.in_transaction():
        raise InvalidRunState(
            f"step {step_name!r} of task {task_id} cannot wait inside the function passed to "
            "`update_state`, because suspending the task would roll back the transaction that records "
            "the wait. Wait before or after `update_state`."
        )


def failed_checkpoint(error: BaseException, task_id: str) -> str | None:
    """Return the name of the task's checkpoint that raised `error` or one of its causes, or None."""
    raised: BaseException | None = error
    for _ in range(_MAX_CHAINED_ERRORS):
        if raised is None:
            break
        # Remove the note, since a later attempt may raise the same exception elsewhere.
        failure: _Failure | None = vars(raised).pop(_FAILURE, None)
        if failure is not None and failure.task_id == task_id:
            name = failure.step_name
            return name if name.isprintable() and len(name) <= _MAX_NAME_CHARACTERS else None
        raised = raised.__cause__
    return None


def _holder(
    database: Backend, task_id: str, run_id: str | None, claim_token: int | None
) -> tuple[Holder | None, Claim | None]:
    """Return the holder on whose behalf a step runs, and the executing handler's claim if it is that holder.

    That is the claim which `run_id` and `claim_token` identify, or else the claim of the executing
    handler. Both values are None if there is no claim.
    """
    claim = current.get()
    if (
        claim_token is None
        and claim is not None
        and claim.database is database
        and task_id == claim.task.task_id
        and (run_id is None or run_id == claim.task.run_id)
    ):
        token = claim.task.claim_token
        if token is None:
            return None, None
        return Holder(claim.task.run_id, token, bool(claim.ending)), claim
    check_optional_name(run_id, "owner_run_id")
    if claim_token is None:
        return None, None
    if run_id is None:
        raise InvalidValue("`claim_token` requires `owner_run_id`")
    return Holder(run_id, check_integer(claim_token, "claim_token")), None


def _find(
    database: Backend, task_id: str, step: str, holder: Holder | None, claim: Claim | None
) -> Stored | None:
    """Check that a step may run, and return its stored outcome, or None if it has none.

    Nothing is read if the step cache shows that the step has not run. A read that finds no outcome refills the
    cache for the next step.
    """
    version = claims_version.value
    # The step cache lacks the uncommitted changes of this thread's open transaction.
    cached = None if claim is None or database.in_transaction() else claim.engine_calls
    if cached is not None and cached.knows_unused(step, version):
        return None
    last_kept = None if cached is None else cached.last_kept
    found = database.read(lambda connection: check_and_read_outcome(connection, task_id, step, holder))
    if found is None and cached is not None:
        steps = database.read(lambda connection: checkpoints.used(connection, task_id))
        cached.cache_steps(steps, version=version, last_kept=last_kept)
    return found


def _keep_with_retries(database: Backend, claim: Claim, result: Result) -> Stored:
    """Store a step's result. For a handler, retry while the store is locked, full or unreachable, or times out.

    Raising instead would fail the attempt, and the step would have to be computed again.
    """
    try:
        return _keep(database, claim, result)
    except StoreError as error:
        if (
            not ((result.cached or claim.handler.has_begun()) and may_be_temporary(error))
            or database.in_transaction()
        ):
            raise
    tries = OutageRetries(database, result.run_id, result.token, f"the result of step {result.step!r}")
    return tries.repeat(lambda: _keep(database, claim, result), may_be_temporary)


def _keep(database: Backend, claim: Claim, result: Result) -> Stored:
    """Store a step's result, and return the stored result, which differs if another caller was first."""
    version = claims_version.value
    try:
        kept = database.write(checkpoints.keep_all, result)
    except BaseException:
        # The result may be stored despite the error (Ctrl-C after the commit, or a disk failure during it), so
        # the cache is unreliable.
        claim.engine_calls.forget_steps()
        raise
    if isinstance(kept, LeaseLost):
        raise kept
    # Do not remember a lease renewal in this thread's open transaction, which may still be rolled back.
    if kept.renew_at and kept.renew_at != claim.renew_at and not database.in_transaction():
        claim.note_renewal(kept.renew_at)
    if result.cached:
        claim.engine_calls.add_step(result.step, version=version)
    claim.note_stored(database, (result.step,))
    return kept


def _note_return(task_id: str, step_name: str, event: str | None = None) -> None:
    """Record that a step has returned, and warn if this execution of the handler has used its name before.

    `event` is the event that the step has waited for, or None for a checkpoint.

    Raises:
        StepConflict: The earlier step has waited for another event, whose payload this one would get.
    """
    claim = current.get()
    # Skip tasks of a `Dura` (`claim.run` is set), which may retry a step's function within one execution.
    if claim is None or claim.run is not None or claim.task.task_id != task_id:
        return
    if event is not None and (earlier := claim.engine_calls.returned.get(step_name)) not in (None, event):
        raise StepConflict(
            f"step {step_name!r} of task {task_id} has waited for event {earlier!r}; it cannot also wait "
            f"for {event!r}. Give each wait and sleep a step name of its own, also in a loop."
        )
    if step_name in claim.engine_calls.returned and _warned.is_first(claim.task.name):
        logger.warning(
            "%s: task %s has used the step name %r twice, so the second call did not run or wait, and got the "
            "result of the first. Give each checkpoint, wait and sleep its own name, also in a loop.",
            *(claim.task.name, task_id, step_name),
        )
    claim.engine_calls.note_returned(step_name, event)


def _note_failure(error: BaseException, task_id: str, step_name: str, call: int) -> None:
    """Note on an exception that this call of `checkpoint` raises it, unless it comes from a nested call."""
    earlier: _Failure | None = vars(error).get(_FAILURE)
    if earlier is None or earlier.task_id != task_id or earlier.call < call:
        vars(error)[_FAILURE] = _Failure(task_id, step_name, call)
