"""What follows an exception of a step, or of the code between the steps: another attempt, a pause, or the end."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from dura.app.retry_policy import gives_up
from dura.app.running.reasons import failure, in_one_line, trace
from dura.app.running.run import Stop, TaskRun
from dura.app.steps import StepCall
from dura.errors import (
    EngineError,
    GiveUp,
    InvalidValue,
    NotStorable,
    RetryAfter,
    StepFailed,
    TaskFailed,
    Unfit,
)
from dura.log import logger_of
from dura.store.core.settlement import Settlement
from dura.store.lifecycle.outcomes import Stored, of_failure
from dura.store.operations.attempts import Attempts
from dura.store.operations.failed_calls import Failure
from dura.text.display import printable
from dura.workers.executor import describe

logger = logger_of("dura.app")

_BETWEEN_STEPS: Final = ""
"""Stands for a step's name in `step_attempts`."""

_LEAST_PAUSE: Final = 1.0

_FINAL: Final = (GiveUp, StepFailed, TaskFailed, InvalidValue)
"""Exceptions that end a task without another attempt. `InvalidValue` means that the function calls dura with wrong arguments."""


class Retry(NamedTuple):
    """A step has to be called again."""

    due_at: str
    failed: Settlement | None = None
    """The failure that is the reason, if it has happened in this run."""


def pending_retry(run: TaskRun, step: StepCall) -> Retry | None:
    """The pause of a step whose next attempt is not due yet."""
    attempts = run.memory.history.attempts.get(step.first_name)
    if attempts is None or attempts.due_at is None or attempts.due_at <= run.engine.database.now():
        return None
    return Retry(attempts.due_at)


def step_failed(run: TaskRun, step: StepCall, error: BaseException) -> Stored | Retry:
    """Count a step's exception. After its last attempt, returns the outcome that the caller has to store."""
    if run.store.is_outage(error):
        raise _hand_back(run, error) from error
    task, before = run.claim.task, run.memory.history.attempts.get(step.first_name, Attempts())
    named, made = (task.name, step.name, task.task_id), before.failures + 1
    call = run.holding(run.store.failed_call, step.name, step.first_name, error)
    run.holding(run.store.withdraw, step.first_name)
    attempts, options = step.attempts, step.options
    if isinstance(error, RetryAfter) and not run.misused:
        seconds = _seconds(run, error)
        logger.info("%s: step %r of task %s is tried again in %.3g s: %s", *named, seconds, error)
        return Retry(_pause(run, step.first_name, error, seconds, attempts))
    is_final = isinstance(error, GiveUp | NotStorable) or run.misused or made >= attempts
    if is_final or (options is not None and gives_up(options.give_up_on, error)):
        message = describe(error)["message"]
        said = message or type(error).__name__
        logger.warning("%s: step %r of task %s failed for good: %s", *named, said, exc_info=trace(error))
        run.store.last_calls[step.name] = call
        return of_failure(type(error).__name__, message, made, undoes=bool(run.claim.notes.ending))
    delay, line = run.holding(run.store.retry_delay, made, options and options.retry), in_one_line(error)
    logger.warning(
        "%s: step %r of task %s failed, attempt %d of %d; the next one is in %.0f s: %s",
        *(*named, made, attempts, delay, line),
    )
    due_at = _postpone(run, step.first_name, before._replace(failures=made), delay, line, attempts, call)
    return Retry(due_at, failure(task, error, {"step": step.name}))


def cancelled_step_failed(run: TaskRun, step: StepCall, error: Exception) -> None:
    """Note the exception of a call that was cancelled. It uses up no attempt, but people should see it."""
    if not isinstance(error, RetryAfter):
        run.store.last_calls[step.name] = run.holding(
            run.store.failed_call, step.name, step.first_name, error
        )


def forgive(run: TaskRun, step: StepCall) -> None:
    """Give a poll all its attempts again, after a call that did not fail."""
    before = run.memory.history.attempts.get(step.first_name)
    if before is not None and before.failures:
        _postpone(run, step.first_name, before._replace(failures=0), 0, None, step.attempts)


def function_failed(run: TaskRun, error: BaseException, attempts: int) -> None:
    """End a run whose function has raised an exception outside of its steps."""
    error, task = decisive(error), run.claim.task
    if not run.definition.takes_context:
        with suppress(EngineError):  # The next run does it then.
            run.store.withdraw(_BETWEEN_STEPS)
    if not run.claim.notes.ending and not isinstance(error, _FINAL):
        try:
            run.decide(run.spawns)
        except GiveUp as ambiguous:
            error = ambiguous
    if run.store.is_outage(error):
        _hand_back(run, error)
    elif isinstance(error, _FINAL) or run.misused:
        run.fail_for_good(error)
    elif isinstance(error, Unfit):
        # An answer, an event or the result of another task.
        run.leave_to_others(error)
    elif isinstance(error, RetryAfter):
        seconds = _seconds(run, error)
        logger.info("%s: task %s is tried again in %.3g s: %s", task.name, task.task_id, seconds, error)
        run.pause(_pause(run, _BETWEEN_STEPS, error, seconds, None))
    elif not run.claim.notes.ending and gives_up(run.definition.give_up_on, error):
        run.fail_for_good(error)
    else:
        run.fail_attempt(error, attempts)
    if run.definition.takes_context and run.error is None and not run.claim.notes.ending:
        # The next attempt may take another way from its last step on. It would skip as many items as this one has published.
        with suppress(EngineError):
            run.store.withdraw_after_last_step()


def decisive(error: BaseException) -> BaseException:
    """The exception that decides about the task, of those that a TaskGroup has raised together."""
    while isinstance(error, BaseExceptionGroup):
        final, _ = error.split(_FINAL)
        error = (final or error).exceptions[0]
    return error


def _hand_back(run: TaskRun, error: BaseException) -> Stop:
    logger.info("%s: task %s stopped: %s", run.claim.task.name, run.task_id, error)
    return run.pause()


def _seconds(run: TaskRun, asked: RetryAfter) -> float:
    """How long to wait. A server whose clock is behind names times that have passed, and must not be asked without a pause."""
    if asked.until is None:
        return asked.seconds
    return max((asked.until - run.engine.now()).total_seconds(), _LEAST_PAUSE)


def _pause(run: TaskRun, name: str, asked: RetryAfter, seconds: float, allowed: int | None) -> str:
    before = run.memory.history.attempts.get(name, Attempts())
    return _postpone(
        run, name, before._replace(pauses=before.pauses + 1), seconds, in_one_line(asked), allowed
    )


def _postpone(
    run: TaskRun,
    name: str,
    counted: Attempts,
    delay: float,
    reason: str | None,
    allowed: int | None,
    call: Failure | None = None,
) -> str:
    stored = run.insisting(
        name, run.store.postpone, name, counted, delay, reason and printable(reason), allowed, call
    )
    run.memory.history.attempts[name] = stored
    return stored.due_at or run.engine.database.now()
