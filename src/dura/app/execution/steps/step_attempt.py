"""One call of a step's function, in an ordinary task or an async one, and the checks before it.

A step with `once=True` is "in doubt" if its function was called, but it is unknown whether the call had its
effect, for example after a crash. The task then asks an operator. `store/steps/once_steps.py` has the rules.
"""

import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from inspect import isawaitable
from itertools import count
from threading import TIMEOUT_MAX, Timer, get_ident
from types import AsyncGeneratorType, CoroutineType, GeneratorType, NoneType
from typing import Any, Final
lazy import asyncio

from dura.app.calls.encode_result import dump_result
from dura.app.definitions.hooks import Around, StepInfo
from dura.app.definitions.step_options import NO_RESULT, StepCall
from dura.app.execution.execution import Execution, current_attempt
from dura.app.execution.failures.describe_failure import in_one_line, outcome_of_failure
from dura.app.execution.failures.timeouts import (
    end_hung_run,
    held_back_until,
    may_be_held_back,
    note_late_return,
    record_abandoned,
    wait_for_abandoned,
)
from dura.app.execution.replay_log_filter import ReplayLog
from dura.app.execution.steps.retries import (
    Retry,
    pending_retry,
    reset_poll_failures,
    result_lost,
    step_failed,
)
from dura.app.execution.steps.save_outcome import (
    find_step,
    is_live,
    mark_irreversible,
    record_declined,
    save_outcome,
)
from dura.app.execution.steps.uncommitted_guard import SessionWatch, refuse_inside_atomic
from dura.app.execution.wait_calls import admit_step
from dura.app.replay.placeholders import stop_at_texts
from dura.app.replay.replay import Stop
from dura.app.replay.spawn_matching import Effects
from dura.base.ids import new_id
from dura.base.log import logger_of
from dura.base.reserved_names import ANSWER, POLL, WaitKind, WaitTarget
from dura.base.runtime.lazy_attribute import set_once
from dura.base.runtime.locks import Lock
from dura.errors import GiveUp, NotStorable, StepTimeout, Unfit
from dura.records.step_outcomes import Entry, Provenance, Stored
from dura.store.steps import once_steps
from dura.store.steps.once_steps import Doubt
from dura.store.undo.undo_question import AGAIN, FAIL
from dura.store.waits.question_json import about_call, asked_again
from dura.store.waits.waits import Wait, last_poll
from dura.values.codecs.codec import as_new
from dura.values.codecs.numpy_scalars import native
from dura.values.payloads import load_named
from dura.values.stored_json import decode, encode, is_scalar
lazy from dura.values.json_schema import describe

logger = logger_of("dura.app")

_serials: Final = count(1)

_DONE: Final = "done"
"""The operator's answer that means "the call had its effect", for a step that returns nothing."""

_INTERRUPTED: Final = "the call was interrupted, or its worker has lost the task."


class Attempt:
    """One call of a step's function."""

    has_returned = False
    is_abandoned = False
    was_stopped = False
    """Whether `raise_if_cancelled` has ended the step's function or one of its threads."""
    was_called = False
    """Whether the step's function was called. It stays False if a hook raised an exception first."""
    is_stored = False
    """Whether the outcome is in the store already, because the step wrote it in its own transaction."""
    as_is: tuple[Stored, Any] | None = None
    """The encoded outcome and the original result, if that is a scalar and so needs no decoding."""
    error: BaseException | None = None
    """The exception that the step's function raised. The caller clears it to avoid a reference cycle."""
    hooks: Around | None = None
    """The application's `stepping` hooks that are open around this call, or None if there are none."""
    session_watch: SessionWatch | None = None
    """What the call changes through SQLAlchemy, or None if the application has not imported that."""
    effects: Effects | None = None
    """The spawns and sends of this call, once `Execution.effects` has needed them."""
    polled_at = ""
    """For a poll, the time of its previous call."""
    async_task: asyncio.Task[Any] | None = None
    _is_committed = False
    """Whether the store has recorded the start of this call. Only steps with `once=True` record it."""
    _is_unstorable = False
    """Whether the step's function has returned a value that cannot be stored."""
    _keeps_result = False
    _has_timed_out = False
    _lock: Lock | None = None
    # These fields are set when the step's function is called. `ExecutingStep` documents them.
    began: float
    thread: int
    is_poll: bool

    def __init__(self, run: Execution, step: StepCall) -> None:
        self.run, self.step = run, step
        self.serial = next(_serials)
        """A number that tells this call from the others under the same claim."""

    def first_name(self) -> str:
        """Return the step's original name, which differs from its current name after a rename with `was=`."""
        return self.step.first_name

    def result_form(self) -> str | None:
        """Return the JSON Schema of the step's result as text, or None if there is none."""
        return self.step.result_form()

    def provenance(self) -> Provenance | None:
        """Return what is stored with the step's outcome about its code, or None for a poll."""
        step = self.step
        return (
            None if self.is_poll else Provenance(self.run.definition.step_checksums.of(step.name), step.role)
        )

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
        # This thread writes `busy` and then checks the lock, while `Execution.alone` does the reverse. So if
        # they race, at least one of them notices the other. `check` then finds out whether the run has ended.
        run.busy[thread] = self
        if run.ending_lock.locked():
            run.busy.pop(thread, None)
            with run.ending_lock:
                run.busy[thread] = self
        try:
            # A step that has failed may not be due for its retry yet. (An async task's scheduler checks that
            # itself.)
            retry = pending_retry(run, step) if run.replay.history.attempts else None
            outcome = retry or self.check()
            if outcome is not None:
                if isinstance(outcome, Retry):
                    raise run.pause(*outcome)
                return outcome
            try:
                outcome = self.call() if step.timeout is None else self._call_within(step.timeout)
                if self.session_watch is not None:
                    self.session_watch.require_committed(step.name)
            except BaseException as error:
                if not run.is_failure(error):
                    raise
                if isinstance(outcome := self.failed(error), Retry):
                    raise run.pause(*outcome) from error
            if outcome is None:
                return self.next_poll()
            assert isinstance(outcome, Stored)
            return outcome if self.is_stored else save_outcome(run, step.name, outcome, step.was)
        finally:
            run.busy.pop(thread, None)
            if not self.has_returned:
                # The function was never called. But the task's deadline may have marked this call as
                # abandoned, and the store must then learn that it is over.
                self.note_return(None)

    def check(self) -> Stored | Retry | Wait | None:
        """Decide whether the step's function may be called now, and return None if so.

        Otherwise, return the step's outcome, or the retry or wait that must come first. The store is only
        used if `is_clear` is false, or if the step has `once` or `irreversible`.
        """
        step = self.step
        if "django.db" in sys.modules:
            refuse_inside_atomic(self.run, step)
        if self.run.has_causes:
            stop_at_texts(step.fn, step.args, step.kwargs)
        if (new_steps := self.run.new_steps) is not None and step.name in new_steps.unchecked:
            new_steps.check_step(step)
        if not self.is_clear() and (found := self._ask_store()) is not None:
            return found
        if not self._is_wanted() or step.options is None:
            return None
        if step.options.irreversible:
            mark_irreversible(self.run, step)
        if step.options.once:
            while not begin_once(self.run, step):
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
        if run.new_steps is not None and step.name in run.new_steps.unchecked:
            return False
        has_past = history.attempts or run.doubted or run.has_abandoned
        if has_past and (_may_be_in_doubt(run, step) or may_be_held_back(run, step)):
            return False
        if run.outbox is not None and run.outbox.may_have(step.first_name):
            return False
        return is_live(run)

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
        if run.stopped or run.is_draining():
            raise run.pause()
        return True

    def _ask_store(self) -> Stored | Retry | Wait | None:
        run, step = self.run, self.step
        has_past = run.replay.history.attempts or run.doubted or run.has_abandoned
        if has_past:
            if (until := held_back_until(run, step)) is not None:
                return Retry(until)
            wait_for_abandoned(run, step)
        if (found := find_step(run, step.name)) is not None:
            return found
        if has_past and _may_be_in_doubt(run, step):
            decided = _resolve_doubt(run, step)
            # Only a synchronous run stores the operator's outcome here. An async run stores it later, in
            # order with the outcomes of its concurrent steps.
            if isinstance(decided, Stored) and run.loop is None:
                return save_outcome(run, step.name, decided, step.was)
            if decided is not None:
                return decided
        if step.poll is not None:
            self.polled_at, next_at = run.read(
                lambda connection: last_poll(connection, run.task_id, step.name)
            )
            if run.database.now() < next_at:
                return run.wanted(step.name, POLL, **step.poll, polled_at=self.polled_at)
        if run.outbox is not None:
            run.guarded(run.outbox.withdraw, step.first_name)
        return None if step.demand is None else admit_step(run, step.name, step.demand)

    def failed(self, error: BaseException) -> Stored | Retry:
        """Record that this call has raised `error`. Return a `Retry`, or the step's final outcome if none follows.

        An abandoned call is treated as having called the function, even if its thread is still in a hook. The
        thread cannot be stopped, so it will call the function after the hook.
        """
        self.error, self._has_timed_out = error, isinstance(error, StepTimeout)
        if self._is_unstorable and isinstance(error, NotStorable):
            return result_lost(self.run, self.step, error)
        return step_failed(self.run, self.step, error, was_called=self.was_called or self.is_abandoned)

    def next_poll(self) -> Wait:
        """Return the wait before a polling step is called again. Its last call returned None or False ("not yet")."""
        run, step = self.run, self.step
        assert step.poll is not None
        reset_poll_failures(run, step)
        record_declined(run, step)
        return run.wanted(step.name, POLL, **step.poll, polled_at=run.database.now())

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
            self.was_called = True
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
            if is_awaited and not self.is_abandoned:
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
                timeout = step.timeout if self.is_abandoned and not self._keeps_result else None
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
                    run.pause(*failed)
                else:
                    save_outcome(run, step.name, failed, step.was)
                    run.pause()  # The next run replays the stored failure as `StepFailed`.
            finally:
                run.busy.pop(thread, None)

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
            raise run.cut_short()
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
            self.is_abandoned, self._keeps_result = True, keeps_result
            record_abandoned(self.run, self.step.first_name)
        return True

    def note_return(self, outcome: Stored | None) -> None:
        """Record that the step's function has returned or raised.

        Raises:
            Stop: The call was abandoned, so the run no longer waits for its result.
        """
        self.has_returned = True
        if self.step.timeout is not None:
            self._announce(None)
        if self._lock is not None:
            with self._lock:
                pass  # A concurrent `abandon` may have missed `has_returned`. Let it finish.
        if self.is_abandoned:
            run, step = self.run, self.step
            late = Entry(step.name, outcome if self._keeps_result else None, step.was)
            note_late_return(run, step.first_name, late, self.provenance())
            run.engine.close()
            raise Stop

    def _announce(self, seconds: float | None) -> None:
        if (supervision := self.run.supervision) is not None:
            supervision.note_timeout(id(self), self.run.claim.task, self.step.first_name, seconds)


def attempt_in(run: Execution) -> Attempt | None:
    """Return `run.executing()` as an `Attempt`.

    `Execution` cannot declare that type itself, because the import would be circular.
    """
    return run.executing()  # type: ignore[return-value]


async def exhaust(generator: AsyncGenerator[Any, Any]) -> None:
    """Run an async generator to its end."""
    async for _ in generator:
        pass


def begin_once(run: Execution, step: StepCall) -> bool:
    """Record in the store that a `once=True` step is about to be called.

    Returns False if the function must not be called, because the step already has an outcome or is in
    doubt.
    """
    holder, form = run.holder, step.result_form()
    may_call = run.write(
        partial(once_steps.begin, holder=holder, step=step.name, names=step.names, result_form=form)
    )
    run.doubted.setdefault(step.name, None)
    run.replay.undos.note_once(step.name)
    if may_call:
        run.doubted[step.name] = step, None
    return may_call


def permit_call(run: Execution, step: StepCall) -> None:
    """Allow one more call of a step in doubt, after an operator has answered `again` ("call it again").

    The answer is deleted, so the operator is asked anew if that call is interrupted too.
    """
    run.change(once_steps.permit_call, step.name, step.names)


def _may_be_in_doubt(run: Execution, step: StepCall) -> bool:
    """Whether an earlier call of the step may have an unknown effect, judged without reading the store.

    This can be true even if a deploy has since removed the step's `once` option.
    """
    known = run.replay.history.attempts
    has_begun = any(name in known and known[name].begun_at for name in step.names)
    return (has_begun or step.name in run.doubted) and not run.is_dry


def _resolve_doubt(run: Execution, step: StepCall) -> Stored | Wait | None:
    """Ask an operator whether an interrupted call of the step had its effect, or apply the answer.

    The question is stored as a wait under the step's own name, and the answer is not stored as an outcome. So the
    history ends up looking as if the step had simply returned or failed.

    Returns:
        A `Wait` while the answer is missing. A `Stored` if the operator chose an outcome, which the
            caller must store. None if the step's function may be called.
    """

    def waiting(question: str, event: str | None = None) -> Wait:
        return run.wanted(
            step.name,
            WaitTarget(event or f"{ANSWER}{new_id()}", WaitKind.ANSWER),
            None,
            question=question,
        )

    run.doubted.setdefault(step.name, None)
    if (doubt := run.read(partial(once_steps.find, task_id=run.task_id, names=step.names))) is None:
        return None
    if (asked := doubt.asked) is None:
        logger.warning(
            "%s: it is unknown whether step %r of task %s took effect, so the task waits for your "
            "decision (`dura answer`): %s",
            *(run.claim.task.name, step.name, run.task_id, doubt.error or _INTERRUPTED),
        )
        return waiting(_question(step, doubt))
    if asked.step != step.name:  # The step was renamed after the operator was asked.
        run.change(once_steps.rename_question, asked.step, step.name)
    if asked.answer is None:
        return waiting(asked.question, asked.event)
    answer, by = asked.answer["answer"], asked.answer["by"] or "a program"
    if answer == AGAIN:
        permit_call(run, step)
        return None
    if answer == FAIL:
        # Whether the call had its effect is still unknown, so the doubt is kept in case the task is
        # requeued.
        run.doubted[step.name] = None
        error = GiveUp(f"{by} chose to let it fail, after this: {doubt.error or _INTERRUPTED}")
        calls = max(run.replay.history.attempts_of(step.first_name).failures, 1)
        return outcome_of_failure(error, calls, undoes=run.replay.ending is not None, on_purpose=True)
    try:
        result = as_new(load_named, step.codec, None if answer == _DONE else answer["result"], None)
        outcome = Stored(encode(step.codec.dump(result), "the result", dumped=True))
    except Exception as error:  # noqa: BLE001 - the classes of the application check it
        why = error.about("it") if isinstance(error, Unfit) else in_one_line(error)
        run.change(once_steps.withdraw_question, step.name)
        return waiting(asked_again(_question(step, doubt, refusal=why), why))
    run.doubted[step.name] = step, by
    return outcome


def _question(step: StepCall, doubt: Doubt, refusal: str = "") -> str:
    error = doubt.error or _INTERRUPTED
    lines = [f"Did step {step.name!r} have its effect? It has no result: {error}"]
    details: dict[str, object] = {"began_at": doubt.begun_at, "error": error}
    if refusal:
        details["refusal"] = refusal
    if doubt.was_abandoned:
        details["may_be_executing"] = True
        lines.append("The call may still be executing, and have its effect later.")
    form: dict[str, Any]
    if step.codec.kinds == {NoneType}:
        form = {"enum": [_DONE, AGAIN, FAIL]}
        lines.append(f'If it did, answer "{_DONE}".')
    else:
        result = decode(step.result_form()) or {}
        given = {
            "type": "object",
            "properties": {"result": result},
            "required": ["result"],
            "additionalProperties": False,
        }
        # With the `$ref`, the web monitor does not show a JSON editor for the answer. In that editor, the
        # operator would have to put quotes around the words `again` and `fail`.
        form = {"anyOf": [{"enum": [AGAIN, FAIL]}, {"$ref": "#/$defs/given"}], "$defs": {"given": given}}
        fields = "an object with " if result.get("properties") else ""
        lines.append(f'If it did, answer {{"result": X}}, where X is {fields}{describe(result)}.')
    lines.append(f'"{AGAIN}" calls it again, and "{FAIL}" lets it fail.')
    asked = {"question": "\n".join(lines), "details": details, "form": form, "to": None}
    return about_call(asked, doubt.begun_at)


def _name_of(fn: Callable[..., Any]) -> str:
    """Return the name for `StepInfo.function_name`. It never uses `repr`, which shows arguments."""
    while isinstance(fn, partial):
        fn = fn.func
    name = getattr(fn, "__qualname__", None)
    parts = (name if isinstance(name, str) else type(fn).__qualname__).split(".<locals>.")
    return ".".join(parts[-2:]) if parts[-1] == "<lambda>" else parts[-1]
