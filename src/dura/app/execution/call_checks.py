"""Admits the calls that a task's function makes, and reads the stored values that they return.

Both contexts come here before a step, a wait or a spawn. `Replay` records the call and decides what it does.
"""

import sys
from collections.abc import Callable
from functools import partial
from json import JSONDecodeError
from threading import get_ident
from typing import Any, NoReturn

from dura.app.definitions.step_options import StepCall, Undo
from dura.app.execution.execution import Execution
from dura.app.replay import undo_search
from dura.app.replay.failure_policy import Exit, Exits
from dura.app.replay.placeholders import GUESSES, Missing, Placeholder
from dura.app.replay.replay import ENDED, SKIPPED, UNDOING, WORKING, Stop
from dura.db.damaged_values import unreadable
from dura.errors import GiveUp, InvalidRunState, InvalidValue, StepFailed, TransactionError, Unfit
from dura.records.step_outcomes import Provenance, StepRole, Stored
from dura.store.steps import failure_reasons
from dura.values.codecs.classes import reread
from dura.values.stored_json import decode


def allow_call(run: Execution, name: str, what: str, arguments: object = None) -> None:
    """Check that the task's function may call its context now, and raise if it may not.

    Args:
        run: The execution.
        name: The name of the step, wait or other call.
        what: The kind of call, such as "step", for error messages.
        arguments: An object that describes the call, such as a `StepCall` or an `Undo`.
    """
    phase = run.replay.phase
    if phase is ENDED:
        raise Stop
    if get_ident() in run.busy:
        raise asked_in_step(run, name, what)
    if phase is not WORKING and not run.replay.allows(name):
        raise Stop
    if run.database.in_transaction() and not (what == "write" or (what == "task" and run.block())):
        refuse_in_transaction(run, name, what)
    if run.exits is not None and run.loop is None and not run.replay.undos.is_exit(name):
        for block in run.exits.due(get_ident().__eq__):
            block.call()
    if run.claim.deadline_at and phase is WORKING:
        run.check_deadline()
    if run.policy is not None:
        run.policy.note_call(name, what, arguments)


def begin_call(
    run: Execution,
    name: str,
    what: str = "step",
    was: str | None = None,
    arguments: object = None,
    *,
    again: bool = False,
) -> str:
    """Check and record the start of a step or wait, and return the name under which its outcome is stored.

    Args:
        run: The execution.
        name: The call's name.
        what: The kind of call, for error messages.
        was: The call's former name, if it was renamed.
        arguments: An object that describes the call, such as a `StepCall`.
        again: Whether `name` may have been used before in this execution. Normally, that is an error.
    """
    allow_call(run, name, what, arguments)
    try:
        name = run.replay.begin(name, what, was, again=again)
    except InvalidValue as error:
        run.misuse(error, name)
        raise
    if name in run.replay.history.step_spawns:
        raise run.leave_to_others(
            Unfit(f"{what} {name!r} has the name of a task that earlier code has spawned. Rename the {what}.")
        )
    # The function holds a stored value that failed validation, so it must not begin a new step (whose
    # `arguments` are a `StepCall`) or a new map (a list).
    if run.refusal and isinstance(arguments, StepCall | list) and name not in run.replay.history.outcomes:
        raise run.leave_to_others(run.refusal)
    step = arguments if type(arguments) is StepCall else None
    if step is not None and (step.is_exit or run.replay.phase is UNDOING):
        step.role = StepRole.EXIT if run.replay.undos.is_exit(name) else StepRole.UNDO
    elif step is not None and sys.exception() is not None:
        step.role = StepRole.HANDLER
    if run.new_steps is not None and name not in run.replay.history.outcomes:
        if type(arguments) is not Undo:
            run.new_steps.note_call(name, step, run.loop)
        elif run.collects_undos:
            run.new_steps.note_undo(name)
    return name


def provenance_of(run: Execution, name: str, *, in_handler: bool) -> Provenance:
    """Return what is stored about the code that makes the spawn or the map `name`."""
    return Provenance(run.definition.step_checksums.of(name), StepRole.HANDLER if in_handler else None)


def register_undo(run: Execution, undo: Undo, *, is_exit: bool = False) -> None:
    """Register an undo step. That still counts if the deadline has just ended the run after a step."""
    try:
        begin_call(run, undo.step, arguments=undo)
    except Stop:
        if not (run.stopped_by.is_late and run.stopped_by.hung) or run.claim.ended:
            raise
        run.replay.begin(undo.step, again=True)
    run.at_end.add(run.replay.undos.forget_calls)
    undo_search.register(run.replay, undo, is_exit=is_exit)


def enter_block(run: Execution, undo: Undo, call: Callable[[], Any]) -> tuple[Exits, Exit]:
    """Register the step of a `ctx.on_exit` block, and return the run's `Exits` and the new block.

    `call` runs the cleanup as a step.
    """
    register_undo(run, undo, is_exit=True)
    exits = run.exits = run.exits or Exits(
        run.replay, run.definition.give_up_on, asks=run.definition.asks_before_undo
    )
    if run.new_steps is not None:
        exits.note_left = partial(run.new_steps.note_call, step=None, loop=run.loop)
    return exits, exits.enter(undo.step, call)


def returns_cancelled(run: Execution) -> bool:
    """Handle a step that finished although the function had cancelled its `await`.

    Returns whether the function should get the step's result anyway. That is only so when a failed task
    is replayed to be undone, and has reached all of its stored calls. The function can then register the
    undo step for this step.
    """
    run.has_unseen = True
    ending = run.replay.ending
    return (
        ending is not None
        and failure_reasons.holds(ending.reason, failure_reasons.UNSEEN)
        and undo_search.has_reached_all(run.replay)
    )


def skip_call(run: Execution, name: str) -> Stored:
    """Return `SKIPPED` for a call that this replay must not make, or raise `Stop` to end the replay."""
    if not undo_search.skip(run.replay, name):
        raise Stop
    return SKIPPED


def note_unwinding(run: Execution, step: str) -> None:
    """Before a step is called, remember the exception that the function is handling, if there is one."""
    if (error := sys.exception()) is not None:
        run.unwinding[step] = error


def end_unwinding(run: Execution, step: str) -> None:
    """Remove a step's entry from `unwinding`, if the step ran while a `StepFailed` was being handled.

    The entries serve a warning that is logged before the task is retried. A `StepFailed` never causes a
    retry, and a loop that catches many would pile up entries.
    """
    if isinstance(run.unwinding.get(step), StepFailed):
        run.unwinding.pop(step, None)


def asked_in_step(run: Execution, name: str, what: str) -> InvalidRunState:
    """Record that a step or other context call was made inside a step, and return the error to raise."""
    message = (
        f"{what} {name!r} was called inside another step, but steps cannot be nested. Call the plain "
        "function there instead, or move this call before the outer step."
    )
    if run.definition.once_step is not None:
        message = (
            f"task {run.definition.name} has once=True, so it is a single step, and cannot wait or call steps "
            f"({what} {name!r}). Give it a context parameter, and move its effect into Step(name, once=True)."
        )
    return run.misuse(InvalidRunState(message), name)


def refuse_in_transaction(run: Execution, name: str, what: str) -> NoReturn:
    """Raise `TransactionError` for a step or wait that is called inside a transaction."""
    raise run.misuse(
        TransactionError(
            f"{what} {name!r} was called inside a transaction, so a rollback would also discard the "
            "record of this call. Call it after the block, or use ctx.transaction(...) and tx.spawn(...)."
        ),
        name,
    )


# --- stored values ------------------------------------------------------------------------------------------


def placeholder_for(run: Execution, name: str) -> Any:
    """Return a stand-in for the result of a call that the replay skips.

    If the function uses the stand-in, `stop_at_need` raises an exception.
    """
    return (Placeholder if run.policy is None else run.policy.placeholder)(partial(stop_at_need, run, name))


def stop_at_need(run: Execution, name: str) -> NoReturn:
    """Raise an exception because the code has used the result of the call `name`, which was skipped.

    In the task's function, this raises `Stop` to end the replay. In an undo step, it raises `GiveUp`.
    """
    if run.replay.skipping is not None:
        run.replay.skipping.note_need(name)
    if run.policy is not None:
        run.policy.note_need(name)
    if run.replay.ending is None or run.collects_undos:
        raise Stop
    raise GiveUp(f"the undo step needs the result of {name!r}, which this task never ran")


def reread_value[R](
    run: Execution, load: Callable[..., R], /, *args: Any, refusal: Unfit | None = None, was_used: bool = True
) -> R:
    """Decode a stored value with `load(*args)`, allowing for validation that has become stricter since.

    For example, a deploy adds a check to `__post_init__` that an old step result fails. If the task has
    already used the value (`was_used`), its replay may still get it, but may not begin new work. A dry
    run reports the value instead. See `dura.values.reread`.
    """
    accepts = (
        was_used
        and run.definition.takes_context
        and run.replay.ending is None
        and run.executing() is None
        and not run.is_dry
    )
    return reread(load, *args, refusal=refusal, accept=partial(setattr, run, "refusal") if accepts else None)


def missing_parts(run: Execution, failed: str) -> Missing:
    """Return the handler for reads of attributes that an exception lacks after it is rebuilt from the store.

    An example is an HTTP response, which is not stored. Normally, the handler is a function that stops
    the reading code. While the task is being undone, it is a substitute value from `GUESSES`, so that the
    replay can continue.

    `failed` names the call that raised the exception, for the error message.
    """
    run.has_causes = True
    return GUESSES[run.guess] if run.replay.ending is not None else partial(_needs_part, run, failed)


def decoded(
    run: Execution, text: str | None, name: str, place: str = "checkpoints.state of step {!r}"
) -> Any:
    """Decode stored JSON that the function needs, and fail the task if the JSON is corrupt.

    Nothing is undone then, so a requeue resumes the task once the value is corrected.

    Args:
        run: The execution.
        text: The stored JSON.
        name: The name of the step or other item that the JSON belongs to.
        place: Says where the JSON is stored, for the error message. It is formatted with `name`.

    Raises:
        Stop: The JSON is corrupt. An ordinary exception is avoided, since the function might take it for
            a failed call.
        DamagedValue: The JSON is corrupt, and the run has already ended.
    """
    try:
        return decode(text)
    except JSONDecodeError as error:
        raise fail_at_damage(run, error, place.format(name)) from error


def _needs_part(run: Execution, failed: str, part: str) -> NoReturn:
    message = (
        f"the function uses {part} of the exception raised by {failed}, but dura does not store that "
        "part, so a replay cannot provide it. Use the error code of the exception instead, or pass the "
        "part only as an argument of a logging call, or catch the exception where it is raised and "
        "return the data that the function needs."
    )
    if run.has_returned_or_restarted or run.is_reported:
        raise Unfit(message)
    if run.policy is not None:
        run.policy.note_missing(Unfit(message))
    if run.executing() is not None or not run.definition.takes_context:
        # Fail the task instead of leaving it to other workers. Each of them would execute this step or
        # plain function again, and repeat its side effects.
        raise run.fail_for_good(GiveUp(message))
    stop = run.leave_to_others(Unfit(message))
    if run.loop is not None:
        run.loop.give_up()
    raise stop


def fail_at_damage(run: Execution, error: Exception, what: str) -> Stop:
    """Fail the task without its undo steps, because `error` shows that the stored value `what` is damaged.

    Raises:
        DamagedValue: The run has already ended.
    """
    damage = unreadable(error, run.engine.db_path, what)
    if run.stopped:
        raise damage from error
    run.note_failure(None, damage)
    return run.fail_for_good(damage, undone=True, on_purpose=True)
