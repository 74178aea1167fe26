"""Makes writes between steps, such as `emit` and `cancel`, happen once and give the same answer in a replay.

A write is identified by its kind (the name of the call) and its target (such as the event's name). Its
outcome is stored in the same transaction as the write itself.

A failed attempt marks some outcomes as "void", so that the next attempt makes those writes again (see
`FailurePath`).

In an async function, a write is not ordered with the outcomes of steps. The call is synchronous, so the
driver cannot make it wait.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from dura.app.definitions.task_definition import Application
from dura.app.execution.call_checks import allow_call, asked_in_step
from dura.app.execution.current_execution import in_function
from dura.app.replay.replay import RUN, SKIP, WORKING, Stop
from dura.db.transaction import Transaction
from dura.errors import ActionRefused, AlreadyAnswered, EngineError, InvalidValue, TaskNotFound
from dura.records.step_outcomes import CallKind, Stored, of_refused_write, of_write, write_in
from dura.store.claims.fencing import NO_LONGER_HELD
from dura.store.steps import checkpoint_rows
from dura.store.steps.task_history import delete_marked, keep_patch
lazy from dura.app.execution.execution import Execution
lazy from dura.app.execution.failures.failures import UndoEvidence
lazy from dura.app.execution.store_access import Write
lazy from dura.app.replay.stored_exceptions import rebuilt, stored_form
lazy from dura.workers.exception_text import message_of

_REFUSALS: Final = (ActionRefused, AlreadyAnswered, InvalidValue, TaskNotFound)
"""The errors that are stored as a write's outcome.

They depend on the store's contents, so repeating the write in a replay could give another answer.
"""

_SCHEDULE_WRITES: Final = ("add_schedule", "remove_schedule")

_MAX_TARGET_CHARS: Final = 200


def writing_run(app: Application) -> Execution | None:
    """Return the current run if the caller is between its steps and its task is in `app`'s store, else None."""
    run = in_function.get()
    if run is None or run.lifecycle.has_returned or run.caller.step() is not None:
        return None
    return run if app is run.definition.app or run.definition.is_in(app.engine) else None


def write_once(
    run: Execution,
    kind: str,
    target: str,
    operation: Callable[[Transaction], Any],
    write: Callable[[Any], Any] | None,
) -> Any:
    """Execute a write and store its outcome, or replay the outcome that an earlier run has stored.

    Args:
        run: The run whose function makes the write.
        kind: The name of the call, such as "emit".
        target: What the call changes, such as an event's name or a task's id.
        operation: Makes the write in a transaction, and returns a JSON value.
        write: Runs an operation in the application's open transaction, or None if there is no such
            transaction.

    Returns:
        What the operation returned, or None if the run has ended. A stored refusal is raised again.
    """
    if len(target) > _MAX_TARGET_CHARS:
        target = f"{target[:_MAX_TARGET_CHARS]} {run.store.key_of(target)}"
    # The outcome's name looks like a call, as in `emit('paid')`, so that it does not collide with a step.
    step, live = run.replay.names.numbered(f"{kind}({target!r})"), None
    found = run.replay.write(step)
    is_void = step in run.replay.history.failure_path and run.replay.phase is WORKING
    if found is RUN or is_void:
        if run.replay.ending is None:
            run.failures.note_handling(step)
        try:
            if is_void:
                _delete_void_writes(run, write)
                if isinstance(found, Stored) and write_in(found)[0] is True:
                    operation = partial(_as_the_first, operation)
            found, live = _make(run, step, operation, write, CallKind.EMIT if kind == "emit" else None)
        except Stop:
            found = SKIP  # Do not raise here, so that `finally` blocks finish. The next step will stop.
    if not isinstance(found, Stored):
        run.failures.note_evidence(UndoEvidence.NEEDS_REPLAY)
        return None
    returned, refused = write_in(found)
    if refused is None:
        if kind in _SCHEDULE_WRITES:
            run.failures.path.note_write(step, kind, schedule=target)
        return returned
    error = live or rebuilt(refused["exception"], refused["message"], None)
    assert error is not None
    run.failures.path.note_write(step, kind, refusal=error)
    raise error


def answer_patch(run: Execution, name: str) -> bool:
    """Implement `ctx.patched(name)`: return True if the task takes the new code path, and False for the old one.

    The answer is stored, so that later replays take the same path.
    """
    if run.caller.step() is not None:
        raise asked_in_step(run, name, "patch")
    with suppress(Stop):  # If the run has ended, the function stops at its next step instead.
        allow_call(run, name, "patch")
    step, stored = run.replay.patch(name)
    if stored is not None:
        return stored
    replay, answer = run.replay, False
    with suppress(Stop):
        answer = replay.is_past_history(tuple if run.lifecycle.stopped else run.store.retrying_steps)
        # If an earlier run registered an undo step that this replay has not reached, that run got past
        # this point. It did so with the old code, so the answer is False.
        answer = replay.note_answer(
            step, answer and not (run.replay.collects_undos and replay.undos.unregistered())
        )
        if not run.lifecycle.stopped:
            _keep_answer(run, step, answer)
    return answer


def _keep_answer(run: Execution, step: str, answer: bool) -> None:
    """Store the answer of `ctx.patched`. In a pool, True is stored with the fingerprint of the code."""
    step = run.database.storable_step(step)
    operation: Callable[[Transaction], Any] = lambda _: answer  # noqa: E731
    if answer and run.claim.pool is not None and run.policy is None:
        code = run.definition.fingerprint()
        operation = partial(keep_patch, task_id=run.task_id, step=step, run_id=run.holder.run_id, code=code)
    run.store.guarded(_store_once, run, step, operation, None, CallKind.PATCH)


def _delete_void_writes(run: Execution, write: Write | None) -> None:
    """Delete the outcomes of all writes that a failed attempt has left to be made again."""
    if not run.is_dry:
        void = run.failures.path.void
        run.store.guarded(write or run.database.write, lambda tx: delete_marked(tx, run.store.held(tx), void))


def _as_the_first(operation: Callable[[Transaction], Any], tx: Transaction) -> bool:
    """Repeat a removal that has found its schedule in an earlier attempt, and give the answer of that attempt."""
    operation(tx)
    return True


def _store_once(
    run: Execution,
    step: str,
    operation: Callable[[Transaction], Any],
    write: Write | None,
    call: CallKind | None,
) -> Stored:
    """Make a write outside any step, such as `emit`, and record it so that a replay does not repeat it.

    The write and its record share one transaction. A lost claim ends the run. Other errors are raised
    without ending it.

    Args:
        run: The execution.
        step: The name under which the write is recorded.
        operation: Makes the write, and returns its result as a JSON value or a `Stored`.
        write: If the application has a transaction open, a function that runs an operation in it.
            Otherwise None.
        call: What the write is, if later code needs to know that.
    """
    if run.is_dry:
        return of_write(None)

    def once(tx: Transaction) -> Stored | EngineError:
        try:
            run.store.held(tx)
        except NO_LONGER_HELD as error:
            # Return the error, to tell it from those of `operation`. That may raise the same classes
            # about another task, which must not end this run.
            return error
        if (outcome := checkpoint_rows.peek(tx.connection, run.task_id, step)) is None:
            done = operation(tx)
            outcome = done if isinstance(done, Stored) else of_write(done)
            checkpoint_rows.write(tx, run.task_id, step, outcome, run.holder.run_id, call=call)
        return outcome

    stored: Stored | EngineError = (write or run.database.write)(once)
    if isinstance(stored, EngineError):
        raise run.failures.lose(stored) from stored
    if write is None:
        run.store.note_stored({step: stored})
    return stored


def _make(
    run: Execution,
    step: str,
    operation: Callable[[Transaction], Any],
    write: Callable[[Any], Any] | None,
    call: CallKind | None,
) -> tuple[Stored, BaseException | None]:
    try:
        return _store_once(run, step, operation, write, call), None
    except _REFUSALS as error:
        refusal = of_refused_write(message_of(error), stored_form(error, message_of))
        return _store_once(run, step, lambda _: refusal, write, call), error
