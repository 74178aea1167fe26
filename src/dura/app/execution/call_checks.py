"""Admits the calls that a task's function makes.

Both contexts come here before a step, a wait or a spawn. `Replay` records the call and decides what it does.
"""

import sys
from collections.abc import Callable
from threading import get_ident
from typing import Any, NoReturn

from dura.app.definitions.step_options import StepCall, Undo
from dura.app.execution.execution import Execution
from dura.app.execution.failures.failures import UndoEvidence
from dura.app.replay import undo_search
from dura.app.replay.failure_policy import Exit, Exits
from dura.app.replay.replay import ENDED, UNDOING, WORKING, Stop
from dura.errors import InvalidRunState, InvalidValue, TransactionError, Unfit
from dura.records.step_outcomes import StepRole
from dura.store.steps import failure_reasons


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
    if get_ident() in run.steps.threads.busy:
        raise asked_in_step(run, name, what)
    if phase is not WORKING and not run.replay.allows(name):
        raise Stop
    if run.database.in_transaction() and not (what == "write" or (what == "task" and run.spawns.block())):
        refuse_in_transaction(run, name, what)
    if run.failures.exits is not None and run.loop is None and not run.replay.undos.is_exit(name):
        for block in run.failures.exits.due(get_ident().__eq__):
            block.call()
    if run.claim.deadline_at and phase is WORKING:
        run.failures.check_deadline()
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
        run.failures.misuse(error, name)
        raise
    if name in run.replay.history.step_spawns:
        raise run.lifecycle.leave_to_others(
            Unfit(
                f"{what} {name!r} has the same name as a child task that an earlier version of the code "
                f"spawned. Rename the {what}."
            )
        )
    # The function holds a stored value that failed validation, so it must not begin a new step (whose
    # `arguments` are a `StepCall`) or a new map (a list).
    if (
        run.values.refusal
        and isinstance(arguments, StepCall | list)
        and name not in run.replay.history.outcomes
    ):
        raise run.lifecycle.leave_to_others(run.values.refusal)
    step = arguments if type(arguments) is StepCall else None
    if step is not None and (step.is_exit or run.replay.phase is UNDOING):
        step.begin_as(StepRole.EXIT if run.replay.undos.is_exit(name) else StepRole.UNDO)
    elif step is not None and sys.exception() is not None:
        step.begin_as(StepRole.HANDLER)
    if (new_steps := run.steps.new_steps) is not None and name not in run.replay.history.outcomes:
        if type(arguments) is not Undo:
            new_steps.note_call(name, step)
        elif run.replay.collects_undos:
            new_steps.note_undo(name)
    return name


def register_undo(run: Execution, undo: Undo, *, is_exit: bool = False) -> None:
    """Register an undo step. That still counts if the deadline has just ended the run after a step."""
    try:
        begin_call(run, undo.step, arguments=undo)
    except Stop:
        if not (run.lifecycle.stopped_by.is_late and run.lifecycle.stopped_by.hung) or run.claim.ended:
            raise
        run.replay.begin(undo.step, again=True)
    run.failures.call_at_end(run.replay.undos.forget_calls)
    undo_search.register(run.replay, undo, is_exit=is_exit)


def enter_block(run: Execution, undo: Undo, call: Callable[[], Any]) -> tuple[Exits, Exit]:
    """Register the step of a `ctx.on_exit` block, and return the run's `Exits` and the new block.

    `call` runs the cleanup as a step.
    """
    register_undo(run, undo, is_exit=True)
    new_steps = run.steps.new_steps
    exits = run.failures.open_exits(None if new_steps is None else new_steps.note_call)
    return exits, exits.enter(undo.step, call)


def returns_cancelled(run: Execution) -> bool:
    """Handle a step that finished although the function had cancelled its `await`.

    Returns whether the function should get the step's result anyway. That is only so when a failed task
    is replayed to be undone, and has reached all of its stored calls. The function can then register the
    undo step for this step.
    """
    run.failures.note_evidence(UndoEvidence.UNSEEN_STEP)
    ending = run.replay.ending
    return (
        ending is not None
        and failure_reasons.holds(ending.reason, failure_reasons.UNSEEN)
        and undo_search.has_reached_all(run.replay)
    )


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
    return run.failures.misuse(InvalidRunState(message), name)


def refuse_in_transaction(run: Execution, name: str, what: str) -> NoReturn:
    """Raise `TransactionError` for a step or wait that is called inside a transaction."""
    raise run.failures.misuse(
        TransactionError(
            f"{what} {name!r} was called inside a transaction, so a rollback would also discard the "
            "record of this call. Call it after the block, or use ctx.transaction(...) and tx.spawn(...)."
        ),
        name,
    )
