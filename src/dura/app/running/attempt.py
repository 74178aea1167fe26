"""One call of a step's function, in an ordinary task or an async one.

Nothing can interrupt a thread. So a call that overruns its timeout or the task's deadline is abandoned: the store records that it still
executes, and when it has returned. Undo steps wait for that, for some time. If its process has a supervisor, the call ends with that
process at the latest, so they wait until it is over, and so does the step's next attempt.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable
from inspect import isawaitable
from threading import TIMEOUT_MAX, Timer, get_ident
from types import AsyncGeneratorType, GeneratorType
from typing import TYPE_CHECKING, Any, Final

from dura.app.emitting import dump_result
from dura.app.hooks import Around, StepInfo
from dura.app.replay.spawns import Spawns
from dura.app.replay.state import Stop
from dura.app.running.doubting import resolve_doubt
from dura.app.running.rate_limiting import admit_step
from dura.app.running.retrying import Retry, forgive, step_failed
from dura.app.running.run import TaskRun, current_attempt, real_time
from dura.app.steps import NO_RESULT, StepCall
from dura.clock import add_seconds
from dura.errors import NotStorable, StepTimeout
from dura.locks import Lock
from dura.records.outcomes import Entry, Stored
from dura.reserved import POLL_EVENT
from dura.store.operations.events import Wait
from dura.stored_json.codec import encode, is_scalar
from dura.stored_json.natives import native

if TYPE_CHECKING:
    import asyncio

ABANDONED_SECONDS: Final = 10.0
"""How long undo steps and the step of an `on_exit` wait for an abandoned step, from when it has overrun its time."""

_LOOK_SECONDS: Final = 0.05


class Attempt:
    """One call of a step's function."""

    __slots__ = (
        "_keeps_result",
        "_locks",
        "_polled_at",
        "_spawns",
        "as_is",
        "async_task",
        "began",
        "error",
        "has_returned",
        "hooks",
        "is_abandoned",
        "is_poll",
        "is_stored",
        "run",
        "step",
        "thread",
        "was_called",
    )

    # See `ExecutingStep`. They are set when the function is called.
    began: float
    thread: int
    async_task: asyncio.Task[Any] | None
    is_poll: bool

    def __init__(self, run: TaskRun, step: StepCall) -> None:
        self.run, self.step = run, step
        self.has_returned = self.is_abandoned = self._keeps_result = False
        self.was_called = False
        """Whether the hooks have let the function be called."""
        self.is_stored = False
        """Whether the step's own transaction has stored its outcome."""
        self.as_is: tuple[Stored, Any] | None = None
        """The outcome and the result, if that need not be decoded again."""
        self.error: BaseException | None = None
        """What the function has raised."""
        self.hooks: Around | None = None
        """Those that are open around the function."""
        self._locks: list[Lock] = []
        self._spawns: list[Spawns] = []
        """Few calls need a lock or spawns. Any thread may make them, and the first one counts."""
        self._polled_at = ""

    @property
    def spawns(self) -> Spawns:
        """The spawns inside the function. Each call of a poll has its own."""
        if not self._spawns:
            scope = f"{self.step.first_name} {self._polled_at}".rstrip()
            self._spawns.append(
                Spawns(self.run.replay, f"in {scope}: ", real_time, in_exit=self.step.is_exit)
            )
        return self._spawns[0]

    def first_name(self) -> str:
        """See `ExecutingStep`."""
        return self.step.first_name

    def count(self) -> tuple[int, int]:
        """The number of this attempt, from 1, and how many the step has."""
        return self.run.replay.attempts(self.step.first_name).failures + 1, self.step.attempts

    def info(self) -> StepInfo:
        """The call, as hooks and libraries see it."""
        attempt, attempts = self.count()
        return StepInfo(name=self.step.name, attempt=attempt, attempts=attempts)

    def can_begin(self) -> bool:
        """Whether the function can be called without `prepare`."""
        store, step = self.run.store, self.step
        if step.poll is not None or step.demand is not None or step.name in store.replay.history.waits:
            return False
        if step.is_exit and store.may_have_abandoned():
            return False
        if not store.is_plain and (
            store.may_be_in_doubt(step)
            or store.may_have_items(step.first_name)
            or store.may_be_held_back(step)
        ):
            return False
        return store.is_live()

    def held_back(self) -> Retry | None:
        """The pause of a step that has to wait for an abandoned call. Ask before `prepare`."""
        until = self.run.store.held_back_until(self.step)
        return None if until is None else Retry(until)

    def prepare(self) -> Stored | Wait | None:
        """Ask the store whether to call the function. If not, returns the step's outcome, or what it waits for."""
        run, step = self.run, self.step
        if step.is_exit and run.store.may_have_abandoned():
            self._wait_for_abandoned()
        found = run.store.find_step(step.name)
        if found is None and run.store.may_be_in_doubt(step):
            decided = resolve_doubt(run, step)
            if (
                isinstance(decided, Stored) and run.loop is None
            ):  # An async run stores outcomes in their turn.
                return run.store.keep(step.name, decided, step.was)
            if decided is not None:
                return decided
        if found is None and step.poll is not None:
            self._polled_at, next_at = run.store.last_poll(step.name)
            if run.engine.database.now() < next_at:
                return run.wanted(step.name, POLL_EVENT, **step.poll, polled_at=self._polled_at)
        if found is not None:
            return found
        run.store.withdraw(step.first_name)
        return None if step.demand is None else admit_step(run, step.name, step.demand)

    def begin_once(self) -> Stored | Wait | None:
        """Commit that the function of a step with `once` is called now. If it must not be, returns as `prepare`."""
        while not self.run.store.begin_call(self.step):
            if (found := self.prepare()) is not None:
                return found
        return None

    def failed(self, error: BaseException) -> Stored | Retry:
        """See `step_failed`. An abandoned thread that is still in a hook goes on to call the function."""
        self.error = error
        return step_failed(self.run, self.step, error, was_called=self.was_called or self.is_abandoned)

    def next_poll(self) -> Wait:
        """The wait of a poll whose function has returned no answer."""
        run, step = self.run, self.step
        assert step.poll is not None
        forgive(run, step)
        return run.wanted(step.name, POLL_EVENT, **step.poll, polled_at=run.engine.database.now())

    def call(self) -> Any:
        """Call the function. Returns the outcome to store; None for a poll without an answer; in an async task, perhaps an awaitable."""
        run, step, outcome, is_over = self.run, self.step, None, True
        self.began = run.engine.database.stopwatch()
        self.thread = get_ident()
        self.async_task = None
        self.is_poll = step.poll is not None
        run.claim.steps[step.name] = self
        if step.timeout is not None:
            self._announce(step.timeout)
        reset = current_attempt.set(self)
        try:
            if hooks := run.definition.app.hooks.stepping:
                self.hooks = Around()
                self.hooks.open(hooks, run.context, self.info())
            self.was_called = True
            result = step.fn(*step.args, **step.kwargs)
            if step.codec is NO_RESULT:
                # A generator has done nothing yet.
                if type(result) is GeneratorType and not isawaitable(result):
                    deque(result, maxlen=0)
                elif type(result) is AsyncGeneratorType and run.loop is not None:
                    result = exhaust(result)
            if run.loop is not None and isinstance(result, Awaitable) and not self.is_abandoned:
                is_over = False
                return result
            return (outcome := self.outcome_of(result))
        except BaseException as error:
            if self.hooks is not None:
                self.hooks.close(error)
            raise
        finally:
            if is_over and self.hooks is not None:
                # Only a timeout abandons a call and drops its result.
                timeout = step.timeout if self.is_abandoned and not self._keeps_result else None
                self.hooks.close(None if timeout is None else self.too_slow(timeout))
            current_attempt.reset(reset)
            if is_over:
                self.note_return(outcome)

    def call_within(self, seconds: float) -> Any:
        """`call`, in an ordinary task. If that takes longer, this attempt fails, and what the function returns is ignored."""
        run, step, thread = self.run, self.step, get_ident()

        def fail() -> None:
            try:
                failed = step_failed(run, step, self.too_slow(seconds))
                if isinstance(failed, Retry):
                    run.pause(*failed)
                else:
                    run.store.keep(step.name, failed, step.was)
                    run.pause()  # The next run gets `StepFailed`.
            finally:
                run.threads.leave(thread)

        def expire() -> None:
            if self.abandon(keeps_result=False):
                run.go_on_without(fail)

        timer = Timer(min(seconds, TIMEOUT_MAX), expire)  # That is 49 days on Windows.
        timer.daemon = True
        timer.start()
        try:
            return self.call()
        finally:
            timer.cancel()
            if self.is_abandoned:
                timer.join()  # The run is being settled there.

    def outcome_of(self, result: Any) -> Stored | None:
        """What to store for a result; None for a poll without an answer."""
        run, step = self.run, self.step
        if isinstance(result, Stored):
            self.is_stored = True
            return result
        if step.poll is not None and (result is None or native(result) is False):
            return None
        try:
            codec = step.codec
            dumped = (
                result if type(result) in codec.as_is else dump_result(run.claim, codec, result, step.name)
            )
            if dumped is result and is_scalar(result):
                self.as_is = Stored(encode(result, "the step's result")), result
                return self.as_is[0]
            what = f"the result of step {step.name!r} of task {run.task_id}"
            return Stored(encode(dumped, what, dumped=True))
        except NotStorable as error:
            if step.is_once:
                raise NotStorable(f"The function has returned, but: {error}") from error.__cause__
            raise NotStorable(
                f"{error} The function has returned, and is not called again unless the task is requeued."
            ) from error.__cause__

    def too_slow(self, seconds: float) -> StepTimeout:
        """The error for a call that has overrun its timeout."""
        return StepTimeout(f"step {self.step.name!r} took longer than its timeout of {seconds:g} s")

    def abandon(self, *, keeps_result: bool) -> bool:
        """Stop waiting for the function. Returns False if it has returned meanwhile. `keeps_result`: store what it returns later."""
        self._locks.append(Lock())
        with self._locks[0]:
            if self.has_returned or self.is_abandoned:
                return False
            self.is_abandoned, self._keeps_result = True, keeps_result
            self.run.store.abandon(self.step.first_name)
        return True

    def note_return(self, outcome: Stored | None) -> None:
        """Note that the function has ended, with a result or not, and decide its spawns.

        Raises:
            Stop: It was abandoned, so nobody wants its result.
        """
        self.has_returned = True
        if self.step.timeout is not None:
            self._announce(None)
        if self._locks:
            with self._locks[0]:
                pass  # An `abandon` that has not seen the return has to finish first.
        if self.is_abandoned:
            run, step = self.run, self.step
            late = Entry(step.name, outcome if self._keeps_result else None, step.was)
            run.store.note_late_return(step.first_name, late)
            run.engine.close()
            raise Stop
        if self._spawns:
            self.run.decide(self._spawns[0])

    def _announce(self, seconds: float | None) -> None:
        if (supervision := self.run.store.supervision) is not None:
            supervision.note_timeout(id(self), self.run.claim.task, self.step.first_name, seconds)

    def _wait_for_abandoned(self) -> None:
        """Let a step that has timed out end before its block is cleaned up. The store's clock need not be the real one."""
        run, latest = self.run, time.monotonic() + ABANDONED_SECONDS
        while (executing := run.store.abandoned_steps()) and time.monotonic() < latest:
            if run.engine.database.now() >= add_seconds(max(executing.values()), ABANDONED_SECONDS):
                return
            time.sleep(_LOOK_SECONDS)


def attempt_in(run: TaskRun) -> Attempt | None:
    """The step of this run that the calling code belongs to."""
    attempt: Attempt | None = current_attempt.get()
    return attempt if attempt is not None and attempt.run is run else None


def meta_of(run: TaskRun | None) -> str:
    """The metadata (JSON) that a spawn inherits from a run; empty if there is none."""
    return "" if run is None else run.claim.notes.meta


async def exhaust(generator: AsyncGenerator[Any, Any]) -> None:
    """Run an async generator to its end."""
    async for _ in generator:
        pass
