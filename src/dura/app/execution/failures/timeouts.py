"""Ends executions that overrun a timeout or the task's deadline, and tracks the calls that they leave behind.

Python cannot interrupt a thread. So a call that overruns its timeout or the task's deadline is "abandoned":
the store records that the call is still executing, and later that it has returned. Undo steps wait a limited
time for that return. The function of a task without a context is tracked in the same way after its timeout,
under the step name `BETWEEN_STEPS`.

A "supervised" process is a worker process that a supervisor can kill. An abandoned call ends with that
process at the latest, so undo steps and the step's next attempt wait until the call has really ended.
"""

import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from threading import TIMEOUT_MAX, Event, Thread, Timer, get_ident
from types import TracebackType
from typing import Final
lazy import asyncio

from dura.app.definitions.step_options import StepCall
from dura.app.execution.execution import Execution
from dura.app.execution.failures.to_settlement import settlement_of
from dura.app.execution.steps.retries import function_failed
from dura.app.replay import undo_search
from dura.app.replay.replay import Stop
from dura.base.clock import add_seconds, monotonic
from dura.base.log import logger_of
from dura.base.runtime.context_managers import contextmanager
from dura.base.runtime.locks import Lock
from dura.base.system.cpython_internals import current_frame
from dura.db.concurrency.pool_ids import pool_number
from dura.db.transaction import Transaction
from dura.errors import EngineError, StoreError
from dura.records.step_outcomes import Attempts, Entry, History, Provenance
from dura.store.claims.claim import ClaimEnd
from dura.store.operators import requeue
from dura.store.scheduling import concurrency_limits
from dura.store.steps import step_attempts
from dura.store.waits import wake_runs
from dura.store.waits.streams import BETWEEN_STEPS
from dura.workers import django_connections
from dura.workers.run_handler import settle
lazy from dura.workers.aio.event_loop import drop_timeout_frame, observer

logger = logger_of("dura.app")

ABANDONED_SECONDS: Final = 10.0
"""Seconds after its abandonment for which undo steps, `on_exit` steps or a task's retry wait for a call."""

_ASK_AGAIN_SECONDS: Final = 1.0
"""Seconds that a task sleeps before it checks again whether an abandoned call has ended."""

_POLL_SECONDS: Final = 0.05

_PROGRAMS_SECONDS: Final = 2.0
"""Seconds that a supervisor may need to kill the subprocesses that a dead worker process has left behind."""

_REGISTERING_SECONDS: Final = 0.5
"""Seconds that a function which is between two steps at its deadline gets to register its undo steps."""


class TaskTimeout:
    """The timeout of one call of a task's function, counted from the creation of this object.

    A decorated function may spend part of the time on its thread, and the rest in a coroutine.
    """

    def __init__(self, run: Execution, seconds: float) -> None:
        self._run, self._ends_at = run, monotonic() + seconds
        self._message = f"task {run.definition.name} took longer than its timeout of {seconds:g} s"

    @contextmanager
    def on_thread(self) -> Iterator[None]:
        """Fail the attempt if the `with` block overruns the timeout.

        The thread cannot be interrupted, so the store records that it is still executing the block. The next
        attempt waits until it has left (see `Admission`).
        """
        run, thread, lock, is_recorded = self._run, get_ident(), Lock(), Event()
        has_returned = has_overrun = False

        def fail() -> None:
            if run.is_cancelled():
                run.pause()
            elif not run.stopped:
                error = TimeoutError(self._message).with_traceback(_stack_of(thread))
                record_abandoned(run, BETWEEN_STEPS)
                function_failed(run, error, run.definition.attempts)
                _hold_slots(run, for_ancestors=False)

        def expire() -> None:
            nonlocal has_overrun
            with lock:
                if has_returned or has_overrun:
                    return
                has_overrun = True
            try:
                if run.on_deadline is not None:  # Otherwise the deadline has come first.
                    run.on_deadline, run.has_overrun = None, True
                    end_hung_run(run, fail)
            finally:
                is_recorded.set()

        timer = Timer(min(self._seconds_left(), TIMEOUT_MAX), expire)
        timer.daemon = True
        try:
            self._announce(self._seconds_left())
            timer.start()
            yield
        finally:
            self._announce(None)
            timer.cancel()
            with lock:
                has_returned = True
            if has_overrun:
                is_recorded.wait()  # The timer's thread is still recording the end of the run.
                if run.has_abandoned:
                    note_late_return(run, BETWEEN_STEPS, Entry(BETWEEN_STEPS, None))
        if has_overrun:
            # The timer has already failed the attempt. Raise anyway, so that the hooks around the function see
            # the failure.
            raise TimeoutError(self._message)

    async def on_loop[R](self, awaitable: Awaitable[R]) -> R:
        """Await the function. If it overruns the timeout, cancel it and raise `TimeoutError`."""
        self._announce(self._seconds_left())
        # dura observes the asyncio timers of a task, and stores them so that they keep running while the task
        # is parked. This timer must not be stored, so switch the observer off.
        observed = observer.set(None)
        limit = asyncio.timeout(self._seconds_left())
        try:
            async with limit:
                observer.reset(observed)
                result = await awaitable
            if limit.expired():
                warn_of_caught_timeout(self._run, "the function")
            return result
        except (TimeoutError, asyncio.CancelledError) as error:
            # asyncio raises `CancelledError` instead of `TimeoutError` if a library has cancelled the task
            # again.
            if limit.expired():
                self._run.has_overrun = True
                drop_timeout_frame(error)
                raise TimeoutError(self._message) from error.__cause__ or error
            raise
        finally:
            del limit  # It refers to the asyncio task, which would form a reference cycle with the exception.
            self._announce(None)

    def _seconds_left(self) -> float:
        return self._ends_at - monotonic()

    def _announce(self, seconds: float | None) -> None:
        if (supervision := self._run.supervision) is not None:
            supervision.note_timeout(id(self), self._run.claim.task, None, seconds)


def warn_of_caught_timeout(run: Execution, what: str) -> None:
    """Warn that async code, which `what` names, has returned although its timeout had cancelled it.

    Its result still counts, because a function may return what it has at its timeout on purpose.
    """
    if run.definition.warnings.is_first("caught timeout"):
        logger.warning(
            "%s: %s of task %s caught the `CancelledError` of its timeout and returned, so its result may be "
            "incomplete. If that is a mistake, write `except Exception:` instead of a bare `except:`, or "
            "raise the error again. This is logged once per task name.",
            *(run.definition.name, what, run.task_id),
        )


# --- functions that hang ------------------------------------------------------------------------------------


def expire_on_thread(run: Execution) -> None:
    """End the run of an ordinary function that is busy at its task's deadline. This does not block."""
    Thread(target=end_hung_run, args=(run, partial(_expire, run)), name="dura-deadline", daemon=True).start()


def end_hung_run(run: Execution, end: Callable[[], None]) -> None:
    """Call `end` to end a run whose own thread hangs. This method runs on another thread.

    It then waits for the steps on other threads, and stores the run's result. The worker gets a new
    thread to replace the hung one.
    """
    claim = run.claim
    try:
        with suppress(Stop):
            end()
        if (settlement := settlement_of(run)) is not None:
            claim.end(ClaimEnd.SETTLED)
            settle(claim, settlement)
    except EngineError as lost:
        # If this worker still holds the run, the run is reclaimed when its lease expires.
        logger.info("%s: task %s: %s", claim.task.name, run.task_id, lost)
    finally:
        run.stop()
        claim.end(ClaimEnd.LOST)
        if claim.pool is not None:
            claim.pool.abandon(claim.task)
        django_connections.close()
        run.engine.close()


def free_slot(run: Execution) -> None:
    """Unblock the task's schedule and ancestors. If the write fails, a pool does it later."""
    task = run.claim.task
    with suppress(StoreError):
        run.database.write(partial(wake_runs.record_return, run_id=task.run_id, token=task.claim_token))


def _expire(run: Execution) -> None:
    run.fail_late(in_step=bool(run.busy))
    for thread, attempt in run.busy.copy().items():
        if attempt.abandon(keeps_result=True):
            run.busy.pop(thread, None)
    if run.stopped_by.hung and run.definition.takes_context and undo_search.follows_result(run.replay):
        # The function may not hang at all, but be on its way from a step to the `on_failure` below it.
        until = monotonic() + _REGISTERING_SECONDS
        while not run.is_released and monotonic() < until:
            time.sleep(_REGISTERING_SECONDS / 50)
    _hold_slots(run, for_ancestors=not run.definition.takes_context)


def _hold_slots(run: Execution, *, for_ancestors: bool) -> None:
    with suppress(StoreError):
        hold = partial(
            concurrency_limits.hold_slots,
            run_id=run.claim.task.run_id,
            of_limit=False,
            for_ancestors=for_ancestors,
        )
        run.holds_slot |= run.database.write(hold)
    if run.holds_slot and run.is_released:
        free_slot(run)


# --- abandoned calls ----------------------------------------------------------------------------------------


def record_abandoned(run: Execution, step: str) -> None:
    """Record that a call of the step was abandoned and is still executing. A store error is only logged."""
    run.has_abandoned, holder, seconds = True, run.holder, None
    if run.supervision is not None:
        run.supervision.note_abandoned((holder, step), run.claim.task, step)
        seconds = run.supervision.seconds_to_end
    _record(run, step, lambda tx: step_attempts.abandon(tx, holder, step, seconds))


def note_late_return(run: Execution, step: str, late: Entry, provenance: Provenance | None = None) -> None:
    """Record that an abandoned call has returned. A store error is only logged.

    Args:
        run: The execution.
        step: The step's original name, from before any rename.
        late: The step's outcome, if the late result is to be stored. Otherwise, its outcome is None.
        provenance: What is stored with that result about the step's code.
    """
    supervision = run.supervision
    note = partial(
        requeue.record_late_return,
        task_id=run.task_id,
        row=step,
        late=late,
        provenance=provenance,
        is_supervised=supervision is not None,
    )
    if supervision is not None:
        supervision.note_return((run.holder, step))
    if not _record(run, step, note) and supervision is not None:
        # The return was not recorded, so the task stays blocked until the supervisor ends this process.
        supervision.note_abandoned((run.holder, step), run.claim.task, step)


def may_be_held_back(run: Execution, step: StepCall) -> bool:
    """Whether the step might have to wait for an abandoned call, judged without reading the store."""
    return _may_be_supervised(run, step) or (step.is_exit and _may_exist(run))


def held_back_until(run: Execution, step: StepCall | None, known: History | None = None) -> str | None:
    """Return the time at which to check again if `step` must wait for an abandoned call, or else None.

    Only calls in supervised processes count here, because a supervisor will end those by killing the
    process. An ordinary step waits only for its own earlier call. An undo step or `on_exit` step waits
    for any such call of its task.

    Args:
        run: The execution.
        step: The step that is about to be called, or None to wait for any such call of the task.
        known: The task's history, if the caller has it. By default, it is read from the store.
    """
    if run.is_dry or not _may_be_supervised(run, step):
        return None
    return run.guarded(_until, run, step, known)


def abandoned_steps(run: Execution, known: History | None = None) -> dict[str, str]:
    """Return the names of abandoned steps that may still be executing, each with the time of abandonment.

    Calls in supervised processes are left out, because `held_back_until` handles them. `known` is the
    task's history, which is read from the store by default.
    """
    return {} if run.is_dry else run.guarded(_unsupervised, run, known)


def abandoned_in_other_task(
    run: Execution, task_id: str, known: History
) -> tuple[str | None, dict[str, str]]:
    """Return when to check the abandoned calls of another task again, and what `executing` returns for it.

    The time is None if the calls have ended, or their time is up. `known` is that task's history.
    """
    executing = abandoned_steps(run, known)
    until = run.guarded(_until, run, None, known, task_id)
    return until or (next_check(run, executing) if executing else None), executing


def next_check(run: Execution, executing: Mapping[str, str]) -> str | None:
    """Return the time at which to check the abandoned calls again, or None if their time is up.

    They are waited for until `ABANDONED_SECONDS` after the latest call was abandoned. `executing` maps each
    step that may still be executing to the time at which it was abandoned.
    """
    now = run.database.now()
    has_time = now < add_seconds(max(executing.values()), ABANDONED_SECONDS)
    return add_seconds(now, _ASK_AGAIN_SECONDS) if has_time else None


def wait_for_abandoned(run: Execution, step: StepCall) -> None:
    """Before an `on_exit` step, block until the task's abandoned calls end, for up to `ABANDONED_SECONDS`.

    This keeps the cleanup from running beside a step that has timed out. The wait is also bounded by the
    monotonic clock, because the store's clock may be a fake one.
    """
    if not (step.is_exit and _may_exist(run)):
        return
    latest = monotonic() + ABANDONED_SECONDS
    while (executing := abandoned_steps(run)) and monotonic() < latest:
        if next_check(run, executing) is None:
            return
        time.sleep(_POLL_SECONDS)


def _may_exist(run: Execution) -> bool:
    counted = list(run.replay.history.attempts.values())
    return run.has_abandoned or any(each.abandoned for each in counted)


def _may_be_supervised(run: Execution, step: StepCall | None) -> bool:
    if run.has_abandoned and run.supervision is not None:
        return True
    return bool(_supervised(run, run.replay.history, step))


def _supervised(run: Execution, known: History, step: StepCall | None) -> dict[str, Attempts]:
    found = {name: each for name, each in known.attempts.copy().items() if each.abandoned_until}
    if not found or step is None or step.is_exit or run.holder.undoing:
        return found
    return {name: each for name, each in found.items() if name in step.names}


def _until(run: Execution, step: StepCall | None, known: History | None, task_id: str = "") -> str | None:
    calls = _supervised(run, known or run.read_history(), step)
    if any(_may_execute(run, task_id or run.task_id, *each) for each in calls.items()):
        return add_seconds(run.database.now(), _ASK_AGAIN_SECONDS)
    return None


def _may_execute(run: Execution, task_id: str, step: str, counted: Attempts) -> bool:
    """Whether an abandoned call in a supervised process may still be executing. Its subprocesses count too."""
    database = run.database
    worker, until = counted.abandoned_by or "", counted.abandoned_until or ""
    lives, now = _lives(run, counted), database.now()
    if lives is False and until > add_seconds(now, _PROGRAMS_SECONDS):
        # The process has died, so record that here. Its supervisor would do so too, but may also be dead.
        database.write(lambda tx: step_attempts.record_death(tx, task_id, step, worker, _PROGRAMS_SECONDS))
    return lives or now < until


def _unsupervised(run: Execution, known: History | None) -> dict[str, str]:
    known, found = known or run.read_history(), {}
    for step, counted in known.attempts.items():
        if counted.abandoned and counted.abandoned_at is not None and not counted.abandoned_until:
            has_succeeded = step in known.outcomes and known.outcomes[step].kind is None
            if (lives := _lives(run, counted)) or (lives is None and not has_succeeded):
                found[step] = counted.abandoned_at
    return found


def _lives(run: Execution, counted: Attempts) -> bool | None:
    """Whether the pool that abandoned a call is still alive, or None if that is unknown."""
    pool = pool_number(counted.abandoned_by or "")
    return None if pool is None else run.database.living([pool]).get(pool)


def _record(run: Execution, step: str, operation: Callable[[Transaction], None]) -> bool:
    write = partial(run.database.write, operation)
    try:
        if run.supervision is None:
            write()
        else:
            run.retry_during_outage(step, write)
    except EngineError as error:
        logger.warning(
            "%s: cannot record whether step %r of task %s is still running: %s",
            *(run.claim.task.name, step, run.task_id, error),
        )
        return False
    return True


def _stack_of(thread: int) -> TracebackType | None:
    """Return the current stack of a thread, from the task's function inwards, as a traceback."""
    frame, stack = current_frame(thread), None
    while frame is not None and frame.f_globals.get("__name__") != "dura.app.handler":
        stack = TracebackType(stack, frame, frame.f_lasti, frame.f_lineno or 0)
        frame = frame.f_back
    return stack
