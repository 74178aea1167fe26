"""One call of a step's function, in an ordinary task or an async one, and the checks before it.

The attempt returns the step's outcome. If the function raises, `retries.step_failed` decides whether another
attempt follows. That one belongs to a later execution in an ordinary task, so this one ends with `Stop`.
"""

import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from enum import Enum, auto
from functools import partial
from inspect import isawaitable
from itertools import count
from threading import TIMEOUT_MAX, Timer, get_ident
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final
lazy import asyncio

from dura.app.calls.encode_result import dump_result
from dura.app.definitions.hooks import Around, StepInfo
from dura.app.definitions.step_options import NO_RESULT, StepCall
from dura.app.execution.calling_code import current_attempt
from dura.app.execution.execution import Execution
from dura.app.execution.failures.timeouts import end_hung_run
from dura.app.execution.replay_log_filter import ReplayLog
from dura.app.execution.spawns.effects import Effects
from dura.app.execution.steps.abandoned_calls import (
    held_back_until,
    may_be_held_back,
    note_late_return,
    record_abandoned,
    wait_for_abandoned,
)
from dura.app.execution.steps.retries import (
    Retry,
    pending_retry,
    reset_poll_failures,
    result_lost,
    step_failed,
)
from dura.app.execution.steps.steps_in_doubt import may_be_in_doubt, resolve_doubt
from dura.app.execution.steps.uncommitted_guard import SessionWatch, refuse_inside_atomic
from dura.app.execution.waits.rate_limit_turns import admit_step
from dura.app.replay.placeholders import stop_at_texts
from dura.app.replay.replay import Stop
from dura.base.reserved_names import POLL
from dura.base.runtime.lazy_attribute import set_once
from dura.base.runtime.locks import Lock
from dura.errors import NotStorable, StepTimeout
from dura.records.step_outcomes import Entry, Stored
from dura.store.waits.waits import Wait, last_poll
from dura.values.codecs.numpy_scalars import native
from dura.values.stored_json import encode, is_scalar

_serials: Final = count(1)


class Stage(Enum):
    """How far an attempt has come. `call` leaves the first stage, and `note_return` reaches one of the last two."""

    CHECKING = auto()
    EXECUTING = auto()
    RETURNED = auto()
    """The step's function has returned or raised."""
    NOT_CALLED = auto()
    """The attempt is over, and a check or a hook has kept the function from being called."""


class LateResult(Enum):
    """What becomes of the result of an abandoned call."""

    STORED = auto()
    """The task's deadline has passed, and its undo steps need to know the result."""
    DROPPED = auto()
    """The step's timeout has failed the attempt."""


CHECKING, EXECUTING, RETURNED, NOT_CALLED = Stage


class Attempt:
    """One call of a step's function."""

    _stage = CHECKING
    _abandoned: LateResult | None = None
    """None unless the run has stopped waiting for this call. That can happen at any stage before the last."""
    was_stopped = False
    """Whether `raise_if_cancelled` has ended the step's function or one of its threads."""
    is_stored = False
    """Whether the outcome is in the store already, because the step wrote it in its own transaction."""
    as_is: tuple[Stored, Any] | None = None
    """The encoded outcome and the original result, if that is a scalar and so needs no decoding."""
    _error: BaseException | None = None
    hooks: Around | None = None
    """The application's `stepping` hooks that are open around this call, or None if there are none."""
    session_watch: SessionWatch | None = None
    """What the call changes through SQLAlchemy, or None if the application has not imported that."""
    _effects: Effects | None = None
    _polled_at = ""
    """For a poll, the time of its previous call."""
    async_task: asyncio.Task[Any] | None = None
    _is_committed = False
    """Whether the store has recorded the start of this call. Only steps with `once=True` record it."""
    _is_unstorable = False
    """Whether the step's function has returned a value that cannot be stored."""
    _has_timed_out = False
    _lock: Lock | None = None
    # These fields are set when the step's function is called. `ExecutingStep` documents them.
    began: float
    thread: int
    is_poll: bool

    def __init__(self, run: Execution, step: StepCall) -> None:
        self.run, self.caller, self.step = run, run.caller, step
        self._serial = next(_serials)

    @property
    def was_called(self) -> bool:
        """Whether the step's function was called."""
        return self._stage is EXECUTING or self._stage is RETURNED

    @property
    def has_returned(self) -> bool:
        """Whether the attempt is over."""
        return self._stage is RETURNED or self._stage is NOT_CALLED

    @property
    def is_abandoned(self) -> bool:
        """Whether the run has stopped waiting for this call."""
        return self._abandoned is not None

    def take_error(self) -> BaseException | None:
        """Return the exception that the step's function has raised, and forget it to avoid a reference cycle."""
        error, self._error = self._error, None
        return error

    def effects(self) -> Effects:
        """Return the spawns and sends of this call."""
        if self._effects is not None:
            return self._effects
        run = self.run
        effects = Effects(
            run.definition,
            run.claim,
            run.replay,
            run.store,
            self.step.first_name,
            self._polled_at,
            self._serial,
        )
        return set_once(self, "_effects", effects)

    def first_name(self) -> str:
        """Return the step's original name, which differs from its current name after a rename with `was=`."""
        return self.step.first_name

    def count(self) -> tuple[int, int]:
        """Return the number of this attempt, counted from 1, and the number of attempts that the step allows."""
        return self.run.replay.history.attempts_of(self.step.first_name).failures + 1, self.step.attempts

    def info(self) -> StepInfo:
        """Return the description of this call that hooks and libraries receive."""
        attempt, attempts = self.count()
        step: Any = self.step
        if step.is_transaction:
            # For a transaction step, the application's own call is the last argument of dura's wrapper.
            step = step.fn.args[-1]
        return StepInfo(
            name=self.step.name, attempt=attempt, attempts=attempts, function_name=_name_of(step.fn)
        )

    def execute_on_thread(self) -> Stored | Wait:
        """Make the attempt on the calling thread, and return the step's stored outcome or the wait that it needs.

        Raises:
            Stop: The step has to be tried again later, or the run has ended.
        """
        run, step, thread = self.run, self.step, get_ident()
        run.steps.threads.enter(thread, self)
        try:
            if (instead := self._check_on_thread()) is not None:
                return instead
            try:
                outcome: Stored | None = (
                    self.call() if step.timeout is None else self._call_within(step.timeout)
                )
                if self.session_watch is not None:
                    self.session_watch.require_committed(step.name)
            except BaseException as error:
                if not run.lifecycle.is_failure(error):
                    raise
                if isinstance(failed := self.failed(error), Retry):
                    raise run.lifecycle.pause(failed.due_at, failed.failed) from error
                outcome = failed
            if outcome is None:
                return self.next_poll()
            return outcome if self.is_stored else run.steps.save(step.name, outcome, step.was)
        finally:
            run.steps.threads.leave(thread)
            if self._stage in (CHECKING, EXECUTING):
                # The function was never called. But the task's deadline may have marked this call as
                # abandoned, and the store must then learn that it is over.
                self.note_return(None)

    def _check_on_thread(self) -> Stored | Wait | None:
        """Do as `check`, but end the execution if the step is not due yet. An async run waits for that itself."""
        run = self.run
        retry = pending_retry(run, self.step) if run.replay.history.attempts else None
        found = retry or self.check()
        if isinstance(found, Retry):
            raise run.lifecycle.pause(found.due_at, found.failed)
        return found

    def check(self) -> Stored | Retry | Wait | None:
        """Decide whether the step's function may be called now, and return None if so.

        Otherwise, return the step's outcome, or the retry or wait that must come first. The store is only
        used if `is_clear` is false, or if the step has `once` or `irreversible`.
        """
        step = self.step
        if "django.db" in sys.modules:
            refuse_inside_atomic(self.run, step)
        if self.run.values.has_rebuilt_errors:
            stop_at_texts(step.fn, step.args, step.kwargs)
        if (new_steps := self.run.steps.new_steps) is not None and step.name in new_steps.unchecked:
            new_steps.check_step(step)
        if not self.is_clear() and (found := self._ask_store()) is not None:
            return found
        if not self._is_wanted() or step.options is None:
            return None
        if step.options.irreversible:
            self.run.steps.mark_irreversible(step)
        if step.options.once:
            while not self.run.steps.begin_once(step):
                if (found := self._ask_store()) is not None:
                    return found
            self._is_committed = True
        return None

    def is_clear(self) -> bool:
        """Whether the run can tell, without reading the store, that the step may be called right away."""
        run, step = self.run, self.step
        history = run.replay.history
        if step.poll is not None or step.demand is not None or step.name in history.waits:
            return False
        if run.steps.new_steps is not None and step.name in run.steps.new_steps.unchecked:
            return False
        if run.steps.have_past() and (may_be_in_doubt(run, step) or may_be_held_back(run, step)):
            return False
        if run.store.outbox is not None and run.store.outbox.may_have(step.first_name):
            return False
        return run.store.is_live()

    def is_given_up(self) -> bool:
        """Whether this call's threads should end, because it was abandoned, was stopped or has timed out.

        This does not read the store.
        """
        return self.was_stopped or self.is_overdue()

    def is_overdue(self) -> bool:
        """Whether this call has overrun its timeout, or was abandoned at its task's deadline."""
        return self.is_abandoned or self._has_timed_out

    def was_interrupted(self) -> bool:
        """Whether the call's async code was cancelled. Threads that it has started may still run."""
        return False

    def note_stop(self) -> None:
        """Record that `raise_if_cancelled` has ended the step's function or one of its threads.

        The function's result would be incomplete, so it is not stored.
        """
        self.was_stopped = True

    def _is_wanted(self) -> bool:
        """Return True if the step should still be called. Raise `Stop` if the run has ended or its pool is stopping.

        The async subclass overrides this method.
        """
        run = self.run
        if run.lifecycle.stopped or run.lifecycle.is_draining():
            raise run.lifecycle.pause()
        return True

    def _ask_store(self) -> Stored | Retry | Wait | None:
        run, step = self.run, self.step
        has_past = run.steps.have_past()
        if has_past:
            if (until := held_back_until(run, step)) is not None:
                return Retry(until)
            wait_for_abandoned(run, step)
        if (found := run.steps.find(step.name)) is not None:
            return found
        if has_past and may_be_in_doubt(run, step):
            decided = resolve_doubt(run, step)
            # Only a synchronous run stores the operator's outcome here. An async run stores it later, in
            # order with the outcomes of its concurrent steps.
            if isinstance(decided, Stored) and run.loop is None:
                return run.steps.save(step.name, decided, step.was)
            if decided is not None:
                return decided
        if step.poll is not None:
            self._polled_at, next_at = run.store.read(
                lambda connection: last_poll(connection, run.task_id, step.name)
            )
            if run.database.now() < next_at:
                return run.waits.wanted(step.name, POLL, **step.poll, polled_at=self._polled_at)
        if run.store.outbox is not None:
            run.store.guarded(run.store.outbox.withdraw, step.first_name)
        return None if step.demand is None else admit_step(run, step.name, step.demand)

    def failed(self, error: BaseException) -> Stored | Retry:
        """Record that this call has raised `error`. Return a `Retry`, or the step's final outcome if none follows.

        An abandoned call is treated as having called the function, even if its thread is still in a hook. The
        thread cannot be stopped, so it will call the function after the hook.
        """
        self._error, self._has_timed_out = error, isinstance(error, StepTimeout)
        if self._is_unstorable and isinstance(error, NotStorable):
            return result_lost(self.run, self.step, error)
        return step_failed(self.run, self.step, error, was_called=self.was_called or self.is_abandoned)

    def next_poll(self) -> Wait:
        """Return the wait before a polling step is called again. Its last call returned None or False ("not yet")."""
        run, step = self.run, self.step
        assert step.poll is not None
        reset_poll_failures(run, step)
        run.steps.record_declined(step)
        return run.waits.wanted(step.name, POLL, **step.poll, polled_at=run.database.now())

    def call(self) -> Any:
        """Call the step's function inside its hooks, and return the outcome to store.

        Returns None if the function of a polling step says "not yet". In an async task, an awaitable that the
        function returns is passed on, for the caller to await, and this attempt stays the current one.
        """
        run, step, outcome, is_over = self.run, self.step, None, True
        if ReplayLog in run.parts and (log := run.parts.get(ReplayLog)) is not None:
            log.close()
        self.began = run.database.stopwatch()
        self.thread = get_ident()
        self.is_poll = step.poll is not None
        run.claim.handler.note_step(step.name, self)
        if step.timeout is not None:
            self._announce(step.timeout)
        if "sqlalchemy" in sys.modules:
            self.session_watch = SessionWatch(run)
        reset = current_attempt.set(self)
        try:
            if hooks := run.definition.app.hooks.stepping:
                self.hooks = Around()
                self.hooks.open(hooks, run.context, self.info())
            self._stage = EXECUTING
            result = step.fn(*step.args, **step.kwargs)
            if step.codec is NO_RESULT:
                # Calling a generator function runs none of its body, so the generator has to be exhausted.
                if type(result) is GeneratorType and not isawaitable(result):
                    deque(result, maxlen=0)
                elif type(result) is AsyncGeneratorType and run.loop is not None:
                    result = exhaust(result)
            is_awaited = run.loop is not None and (
                type(result) is CoroutineType or isinstance(result, Awaitable)
            )
            if is_awaited and self._abandoned is None:
                is_over = False
                return result
            return (outcome := self.outcome_of(result))
        except BaseException as error:
            if self.hooks is not None:
                self.hooks.close(error)
            raise
        finally:
            if is_over and self.hooks is not None:
                # If the call was abandoned and its result is dropped, the cause was its timeout. Tell the
                # hooks so.
                timeout = step.timeout if self._abandoned is LateResult.DROPPED else None
                self.hooks.close(None if timeout is None else self.too_slow(timeout))
            if is_over:
                current_attempt.reset(reset)
                self.note_return(outcome)

    def _call_within(self, seconds: float) -> Any:
        """Run `call` with a timeout, in a synchronous task.

        If the call takes longer than `seconds`, a timer thread fails this attempt, and the late result is
        ignored.
        """
        run, step, thread = self.run, self.step, get_ident()

        def fail() -> None:
            try:
                failed = step_failed(run, step, self.too_slow(seconds))
                if isinstance(failed, Retry):
                    run.lifecycle.pause(*failed)
                else:
                    run.steps.save(step.name, failed, step.was)
                    run.lifecycle.pause()  # The next run replays the stored failure as `StepFailed`.
            finally:
                run.steps.threads.leave(thread)

        def expire() -> None:
            if self.abandon(keeps_result=False):
                end_hung_run(run, fail)

        timer = Timer(min(seconds, TIMEOUT_MAX), expire)  # `TIMEOUT_MAX` is only 49 days on Windows.
        timer.daemon = True
        timer.start()
        try:
            return self.call()
        finally:
            timer.cancel()
            if self.is_abandoned:
                timer.join()  # The timer's thread is still recording the end of the run.

    def outcome_of(self, result: Any) -> Stored | None:
        """Encode the function's result as the outcome to store. Return None if a polling step says "not yet"."""
        run, step = self.run, self.step
        if isinstance(result, Stored):
            self.is_stored = True
            return result
        # `raise_if_cancelled` raised `Stop`, but the function returned anyway, so its result is incomplete.
        # This happens if `Stop` was raised in a future whose result was never read.
        if self.was_stopped:
            raise Stop
        if run.claim.has_outlived_pool and run.claim.is_cut_off():
            raise run.lifecycle.cut_short()
        if step.poll is not None and (result is None or native(result) is False):
            return None
        if self.session_watch is not None and not self.is_abandoned:
            self.session_watch.note_return()
        try:
            codec = step.codec
            dumped = result if type(result) in codec.as_is else dump_result(codec, result, step.name)
            if dumped is result and is_scalar(result):
                self.as_is = Stored(encode(result, "the step's result")), result
                return self.as_is[0]
            what = f"the result of step {step.name!r} of task {run.task_id}"
            return Stored(encode(dumped, what, dumped=True))
        except NotStorable as error:
            # A function that returns a coroutine or a generator has not done its work.
            self._is_unstorable = not (
                isawaitable(result) or isinstance(result, GeneratorType | AsyncGeneratorType)
            )
            raise NotStorable(
                f"The step's function returned, but its result cannot be stored: {error}"
            ) from error.__cause__

    def too_slow(self, seconds: float) -> StepTimeout:
        """The error for a call that has overrun its timeout."""
        return StepTimeout(f"step {self.step.name!r} took longer than its timeout of {seconds:g} s")

    def abandon(self, *, keeps_result: bool) -> bool:
        """Mark this call as abandoned, so that the run no longer waits for it.

        Returns False if the function has already returned, or the call was already abandoned. If
        `keeps_result` is true, a result that arrives later is still stored.
        """
        with set_once(self, "_lock", Lock()):
            if self.has_returned or self.is_abandoned:
                return False
            self._abandoned = LateResult.STORED if keeps_result else LateResult.DROPPED
            record_abandoned(self.run, self.step.first_name)
        return True

    def note_return(self, outcome: Stored | None) -> None:
        """Record that the step's function has returned or raised.

        Raises:
            Stop: The call was abandoned, so the run no longer waits for its result.
        """
        self._stage = RETURNED if self._stage is EXECUTING or self._stage is RETURNED else NOT_CALLED
        if self.step.timeout is not None:
            self._announce(None)
        if self._lock is not None:
            with self._lock:
                pass  # A concurrent `abandon` may have missed `has_returned`. Let it finish.
        if self._abandoned is not None:
            run, step = self.run, self.step
            late = Entry(step.name, outcome if self._abandoned is LateResult.STORED else None, step.was)
            note_late_return(run, step.first_name, late, run.steps.provenance_of(step))
            run.engine.close()
            raise Stop

    def _announce(self, seconds: float | None) -> None:
        if (supervision := self.run.supervision) is not None:
            supervision.note_timeout(id(self), self.run.claim.task, self.step.first_name, seconds)


def attempt_in(run: Execution) -> Attempt | None:
    """Return `run.caller.step()` as an `Attempt`.

    `CallingCode` cannot declare that type itself, because the import would be circular.
    """
    return run.caller.step()  # type: ignore[return-value]


async def exhaust(generator: AsyncGenerator[Any, Any]) -> None:
    """Run an async generator to its end."""
    async for _ in generator:
        pass


def _name_of(fn: Callable[..., Any]) -> str:
    """Return the name for `StepInfo.function_name`. It never uses `repr`, which shows arguments."""
    while isinstance(fn, partial):
        fn = fn.func
    name = getattr(fn, "__qualname__", None)
    parts = (name if isinstance(name, str) else type(fn).__qualname__).split(".<locals>.")
    return ".".join(parts[-2:]) if parts[-1] == "<lambda>" else parts[-1]
