"""Implements `raise_if_cancelled`, with which synchronous code notices a cancellation, timeout or deadline."""

import os
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from time import monotonic
from typing import Final, cast

from dura.app.execution.current_execution import context_of_run
from dura.app.replay.replay import Stop
from dura.base.log import logger_of
from dura.db.connection import Connection
from dura.db.transaction import claims_version
from dura.errors import InvalidRunState, StoreError, TaskCancelledError
from dura.store.claim_state.held_claim import Claim, ClaimEnd, current, is_dry_run
from dura.store.claims.fencing import NO_LONGER_HELD, is_first_claim
from dura.store.queries import engine_queries
from dura.store.steps import checkpoints
lazy from dura.app.execution.execution import Execution
lazy from dura.app.execution.failures.to_settlement import is_stepless
lazy from dura.app.execution.steps.step_attempt import Attempt

logger = logger_of("dura.app")

_READ_SECONDS: Final = 0.25
"""Minimum seconds between two reads of the store, and so the delay in noticing another process's cancellation."""


class WorkStopped(Stop):
    """The exception with which `raise_if_cancelled` stops a step or a task. If you catch it, raise it again.

    It is a `BaseException`, so `except Exception` does not catch it. It has this very class if neither subclass
    applies, as when another worker has taken the task over.
    """

    def __str__(self) -> str:
        """Say why the work has ended."""
        return "the task no longer runs on this worker"


class WorkCancelled(WorkStopped):
    """`raise_if_cancelled` raises this exception if the task was cancelled."""

    def __str__(self) -> str:
        """Say why the work has ended."""
        return "the task was cancelled"


class WorkTimedOut(WorkStopped):
    """`raise_if_cancelled` raises this exception after the step's or the task's timeout, or the task's deadline."""

    def __str__(self) -> str:
        """Say why the work has ended."""
        return "the work has run out of time"


def raise_if_cancelled() -> None:
    """Raise `WorkStopped` if the calling step or task was cancelled, ran out of time or went to another worker.

    Call it wherever long work can safely stop, as often as you like. It reads the store about four times a
    second, and lets the work go on if the store cannot be read. It does nothing outside of tasks, and in
    child processes. A thread that you start yourself needs `contextvars.copy_context().run`. In a handler
    of `DurableEngine`, only a cancellation ends the work.

    If the task has a context, put the loop into a step. Outside of steps, the function may still have to
    reach an `on_failure`. So a cancellation stops it there only in the task's first execution, before any
    step, wait or spawn, and only if neither the function nor its helpers use `on_failure` or `on_exit`.
    Otherwise the call returns, and logs a warning once per task name. A deadline, a takeover, and a
    cancellation that skips the undo steps stop the function there too.

    It raises a `WorkStopped`, so `finally` blocks run, and `except Exception` does not catch it. The step
    gets no result, so register the undo step for its partial work before the step. A step with `once` is left
    in doubt, so dura asks before it calls the function again.

    A cancellation of the task never ends an irreversible step. It ends an undo step or the step of an
    `on_exit` only if it skips the undo steps.

    Raises:
        WorkCancelled: The task was cancelled.
        WorkTimedOut: The step's or the task's timeout has expired, or the task's deadline has passed.
        WorkStopped: The work must end for another reason, such as a takeover. This is the base class of both.
    """
    if (context := context_of_run.get()) is None or is_dry_run():
        if context is None and (claim := current.get()) is not None and claim.run is None:
            _check_handler(claim)
        return
    run: Execution = context._run  # noqa: SLF001 - a context has no public names but its calls
    # Do nothing in a forked process. It may be working for other tasks too, and a `multiprocessing.Pool`
    # hangs if its worker raises a `BaseException` such as `Stop`.
    if os.getpid() != run.claim.pid:
        return
    attempt = cast("Attempt | None", run.caller.step())
    try:
        _check(run, attempt)
    except Stop as stop:
        raise _reason(run, attempt, stop.__cause__) from stop.__cause__


def _check(run: Execution, attempt: Attempt | None) -> None:
    """Raise `Stop` if the step, or else the function, should end early."""
    if attempt is not None:
        _check_step(attempt)
    elif run.lifecycle.has_returned or (run.lifecycle.is_released and run.lifecycle.is_reported):
        return  # The `ended` hooks must not be stopped.
    elif not run.definition.takes_context:
        if run.lifecycle.stopped:
            raise Stop
        _check_claim(run, _Work.ORDINARY)
    elif run.claim.ended not in (ClaimEnd.PARKED, ClaimEnd.DEFERRED):
        _check_body(run)


def _reason(run: Execution, attempt: Attempt | None, cause: BaseException | None) -> WorkStopped:
    if run.lifecycle.has_overrun or (attempt is not None and attempt.is_overdue()):
        return WorkTimedOut()
    is_on_loop = run.claim.handler.is_on_loop()
    is_cancelled = isinstance(cause, TaskCancelledError) or (not is_on_loop and run.lifecycle.is_cancelled())
    return WorkCancelled() if is_cancelled else WorkStopped()


def _check_handler(claim: Claim) -> None:
    """Raise `WorkStopped` if the task of an engine's handler was cancelled.

    A takeover does not stop the handler. Nothing renews a handler's lease, so a long step would never finish.
    """
    task, began = claim.task, monotonic()
    if not claim.handler.thread or claim.ended or task.claim_token is None:
        return  # The handler has returned, or has ended its own run and is only tidying up.
    if began < claim.engine_calls.check_at or os.getpid() != claim.pid:
        return
    database = claim.database
    holder = checkpoints.Holder(task.run_id, task.claim_token, undoing=True)
    try:
        with suppress(StoreError, InvalidRunState), database.reconnecting_until(lambda: True):
            database.read(lambda each: checkpoints.check_and_read_outcome(each, task.task_id, "", holder))
    except NO_LONGER_HELD as error:
        # The claim is not ended, so that the worker still frees the task's limit slot.
        raise (WorkCancelled if isinstance(error, TaskCancelledError) else WorkStopped) from error
    claim.engine_calls.note_check(_next_read(began))


class _Work(Enum):
    """The kinds of work that a cancellation treats differently."""

    ORDINARY = auto()
    STEPLESS = auto()
    """A function with a context that has not reached its first step, and whose code registers no undo step."""
    BETWEEN_STEPS = auto()
    """Code outside of steps that is not `STEPLESS`.

    An ordinary cancellation lets it continue, because it may still have to register an undo step.
    """
    EXIT = auto()
    IRREVERSIBLE = auto()


def _check_step(attempt: Attempt) -> None:
    """Raise `Stop` if this call of a step should end early, for example after a timeout or a cancellation.

    A step may continue although its run has stopped, because the step's result will still be stored.
    """
    if attempt.is_given_up():
        attempt.note_stop()
        raise Stop
    if attempt.has_returned and not attempt.was_interrupted():
        return
    step = attempt.step
    work = _Work.IRREVERSIBLE if step.is_irreversible else _Work.EXIT if step.is_exit else _Work.ORDINARY
    try:
        _check_claim(attempt.run, work)
    except Stop:
        attempt.note_stop()
        raise


def _check_body(run: Execution) -> None:
    """Handle `raise_if_cancelled` when it is called outside of steps, by a function that takes a context."""
    if is_stepless(run) and not run.failures.may_register_undo():
        _check_claim(run, _Work.STEPLESS)
    else:
        _check_claim(run, _Work.BETWEEN_STEPS)
        _warn_of_body(run)


def _check_claim(run: Execution, work: _Work) -> None:
    """End the run and raise `Stop` if the task was cancelled or this worker has lost its claim.

    `work` says what kind of code is executing, because a cancellation does not stop every kind.
    """
    driver = run.claim.handler.driver
    if driver is not None and not driver.is_unwanted and run.claim.handler.is_on_loop():
        return  # The event loop must not wait for the store, and the pool watches the claims of async runs anyway.
    checked: dict[_Work, tuple[int, float]] = run.parts.setdefault(_Work, {})
    version, began = claims_version.value, monotonic()
    checked_version, until = checked.get(work, (0, 0.0))
    if checked_version == version and began < until:
        return
    database = run.database
    try:
        with suppress(StoreError), database.reconnecting_until(lambda: True):
            if database.read(partial(_require_wanted, run=run, work=work)) is _Work.BETWEEN_STEPS:
                _warn_of_body(run)
    except NO_LONGER_HELD as error:
        if work is _Work.STEPLESS and isinstance(error, TaskCancelledError):
            run.lifecycle.note_unwinding()
            raise Stop from error
        raise run.failures.lose(error) from error
    checked[work] = version, _next_read(began)


def _next_read(began: float) -> float:
    """Return when the store may be read again, after a read that began at this monotonic time has ended."""
    # The interval grows so that a slow or unreachable server takes at most a tenth of the function's time.
    return began + max(_READ_SECONDS, 10 * (monotonic() - began))


def _require_wanted(connection: Connection, run: Execution, work: _Work) -> _Work:
    """Raise an error if a cancellation or a lost claim should stop this kind of work.

    The error is one of `NO_LONGER_HELD`. Otherwise, return the kind whose rules were applied. That is `work`,
    except that `STEPLESS` becomes `BETWEEN_STEPS` if the task has been claimed before.
    """
    holder = run.holder
    if work is _Work.STEPLESS and not is_first_claim(connection, run.task_id, holder.token):
        # `STEPLESS` means that the function has not reached its first step. That is only certain in the
        # first claim: an earlier one may have begun a step and ended before it stored anything.
        work = _Work.BETWEEN_STEPS
    if work not in (_Work.ORDINARY, _Work.STEPLESS):
        holder = holder._replace(undoing=True)
    try:
        # This call is made only for its check of the claim. No step has an empty name, so it finds no
        # outcome.
        checkpoints.check_and_read_outcome(connection, run.task_id, "", holder)
    except NO_LONGER_HELD:
        if work is not _Work.IRREVERSIBLE or not engine_queries.is_cancelled(connection, run.task_id):
            raise
    return work


def _warn_of_body(run: Execution) -> None:
    if run.definition.warnings.is_first("cannot stop"):
        logger.warning(
            "%s: this call of `raise_if_cancelled()` cannot stop task %s. Move the loop into a step, so "
            "that the call is inside that step. If the loop already calls steps, remove the call instead: "
            "each step checks for a cancellation. Outside a step, the call works only before the task's "
            "first step, wait or spawn, in a task that runs for the first time and has no undo steps. This "
            "is logged once per task name.",
            *(run.definition.name, run.task_id),
        )
