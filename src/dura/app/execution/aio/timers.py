"""Observes an async task function between its calls: whether it has code ready to run, and its timers.

A timer, such as `asyncio.timeout`, that is set while the function waits for a call can decide a race, so it
is stored like a call. A timer "rings" when its time comes, and "fires" when the run lets its callback
execute.

A timer is named after its "anchor": the first call that its asyncio task makes after setting it, or else one
of the latest calls. So changes elsewhere in the function do not rename the timer.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final

from dura.base.clock import monotonic
from dura.base.log import logger_of
from dura.base.runtime.lazy_attribute import on_first_use
from dura.records.step_outcomes import History

logger = logger_of("dura.app")

_MAX_LOOP_ITERATIONS: Final = 1_000
"""Maximum event loop iterations that `idle` waits for the task's function to stop running.

Without a limit, a function that spins on `sleep(0)` until a step has ended would keep that step from
starting.
"""

_HURRIED_TURNS: Final = 20
"""Event loop iterations after which `idle` stops waiting early, instead of after `_MAX_LOOP_ITERATIONS`.

It stops early in two cases: a timer that is not stored is due, or the function does nothing but repeat a
cancellation, as anyio does.
"""

_MAX_SLEEPS: Final = 5
_MAX_TIMEOUTS: Final = 100
"""Maximum number of asyncio timeouts in a row that are stored, with no dura call in between.

`_MAX_SLEEPS` is the same limit for `asyncio.sleep`. A stored timer wakes a suspended task, so without these
limits a heartbeat loop would wake its task forever.
"""

_MAX_ANCHOR_CHARS: Final = 200
_MAX_NESTED_TIMERS: Final = 16

_own_timers: Final[ContextVar[tuple[Timer, ...]]] = ContextVar("dura_own_timers", default=())
"""The recent timers of the current asyncio task, including those inherited from the task that created it."""


_REQUEST_SECONDS: Final = 10.0
"""Maximum seconds to delay suspending a task while one of its asyncio tasks awaits I/O between steps.

The time is counted from when the function last received an outcome.
"""


class Timer(asyncio.TimerHandle):
    """An asyncio timer that the task's function has set.

    When it is due it only "rings". Its callback runs when the run "fires" it, in the stored order of
    outcomes.
    """

    def __init__(
        self,
        activity: Activity,
        when: float,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: Context,
        ticks: int,
    ) -> None:
        loop = activity.loop
        super().__init__(when, callback, args, loop, context)
        self.name = self.anchor = self.name_if_fired = ""
        self.ticks = ticks
        self.is_sleep = getattr(callback, "__name__", "") == "_set_result_unless_cancelled"
        owner = type(getattr(callback, "__self__", None)).__module__.partition(".")[0]
        self.is_of_library = owner not in ("asyncio", "_asyncio", "builtins")
        self.has_rung = self.is_overdue = False
        self._activity, self._action, self._variables = activity, partial(callback, *args), context
        unobserved, due = Context(), when - activity.ahead
        self.due_at = due - unobserved.run(loop.time) + monotonic()
        """When the timer is due by dura's monotonic clock, which may differ from the clock of the
        application's loop.
        """
        self._alarm = unobserved.run(loop.call_at, due, activity.ring, self)

    def fire(self) -> None:
        """Schedule the timer's callback on the event loop."""
        self._alarm.cancel()
        self._activity.loop.call_soon(self._call, context=self._variables)

    def _call(self) -> None:
        if not self.cancelled():
            if self.is_of_library and not self._activity.closed:
                # A replay fires the timer early, but anyio ignores a timeout until the loop's clock has
                # reached it. So move the function's clock forward. The extra microsecond covers rounding
                # errors, since uvloop's clock moves only once per millisecond.
                self._activity.ahead = max(self.when() + 1e-6 - Context().run(self._activity.loop.time), 0.0)
            self._action()

    def cancel(self) -> None:
        self._alarm.cancel()
        self._activity.forget(self)
        asyncio.Handle.cancel(self)  # `TimerHandle` would call a method that uvloop lacks.


class Activity:
    """Tracks the callbacks and timers that one task function schedules on the `ObservedLoop`.

    `changed` is called to wake the run, for example when a timer is due. `cancelled` is called with the name
    of a stored timer that the function cancels.
    """

    unnamed: dict[int, Timer] = on_first_use(dict)
    named: dict[str, Timer] = on_first_use(dict)
    """The timers whose firing is stored as an outcome, by name."""
    requests: set[int] = on_first_use(set)
    """The ids of objects which suggest that the task's function is awaiting I/O outside of a step.

    They are the futures of `run_in_executor`, and timeouts that a library, such as an HTTP client, has
    set around something other than a dura call.
    """
    _cancelling: set[int] = on_first_use(set)
    """The ids of the asyncio tasks that have cancelled a step, and are now waiting for that step to end."""
    unrecorded: deque[Timer] = on_first_use(deque)
    _counts: dict[str, int] = on_first_use(dict)

    def __init__(
        self, changed: Callable[[], None], cancelled: Callable[[str], None], stopwatch: Callable[[], float]
    ) -> None:
        self.loop, self.stopwatch = asyncio.get_running_loop(), stopwatch
        self.moved_at = stopwatch()
        """The reading of `stopwatch` when the function last received an outcome."""
        self.ahead = 0.0
        self.closed = False
        self.has_branches = False
        """Whether the function has created asyncio tasks or timers."""
        self.has_rung = False
        """Whether a timer in `named` has become due since `note_check`."""
        self._repetitions = 0
        """How many scheduled callbacks only repeated an earlier cancellation. `idle` does not count them as work."""
        self._changed, self._cancelled = changed, cancelled
        self._scheduled = self._executed = self._ticks = 0
        self._resumed: object = None
        self._main: Context | None = None
        self._anchor, self._has_called = "", False

    # --- code that is ready -------------------------------------------------------------------------------------------

    def scheduled(self, callback: Callable[..., object], context: Context | None) -> Callable[..., object]:
        """Count a callback that the task's function schedules, and return a wrapper to schedule in its place.

        Callbacks are numbered, and the wrapper records its number when it runs. The loop runs them in order,
        so none is pending once the highest number has been recorded.
        """
        if not self._scheduled:
            self._main = context
        elif context is not self._main:
            self.has_branches = True
        self._scheduled += 1
        if self.has_branches and self._repeats_cancellation(callback):
            self._repetitions += 1
        return partial(self._execute, self._scheduled, callback)

    async def after_cancelling(self, outcome: asyncio.Future[Any]) -> Any:
        """Await the outcome of a step that the calling asyncio task has cancelled."""
        self._cancelling.add(task := id(asyncio.current_task()))
        try:
            return await outcome
        finally:
            self._cancelling.discard(task)

    def _repeats_cancellation(self, callback: object) -> bool:
        # anyio repeats a cancellation in every loop iteration until the step has ended.
        owner = getattr(callback, "__self__", None)
        return id(owner) in self._cancelling or type(owner).__name__ == "CancelScope"

    def _execute(self, number: int, callback: Callable[..., object], *args: Any) -> None:
        self._executed, self._resumed = number, getattr(callback, "__self__", None)
        try:
            callback(*args)
        finally:
            self._resumed = None
            del callback, args  # Break reference cycles. See `Failures.let_go`.

    def is_alone(self) -> bool:
        """Whether the current asyncio task is the only part of the task's function that can run now.

        This is also False while the function has new timers that `name_timers` has not processed.
        """
        task = asyncio.current_task()
        if task is None or task is not self._resumed or task.cancelling():
            # For example, an eagerly started asyncio task runs while its creator is still running.
            return False
        return self._executed == self._scheduled and not self.unnamed

    def is_busy(self) -> bool:
        """Whether the task's function has code that is ready to run.

        If that is still true right after `idle` has returned, the function is busy-waiting.
        """
        return self._executed != self._scheduled

    async def idle(self) -> None:
        """Wait until all of the function's code waits for something."""
        work = worked_at = 0
        for turn in range(_MAX_LOOP_ITERATIONS):
            if (seen := self._scheduled) == self._executed or (self.unrecorded and turn > _HURRIED_TURNS):
                return
            if seen - self._repetitions != work:
                work, worked_at = seen - self._repetitions, turn
            elif turn - worked_at > _HURRIED_TURNS:
                return
            await asyncio.sleep(0)
            # Cancelled callbacks never execute, so count them as done.
            self._executed = max(self._executed, seen)

    def awaits_request(self) -> bool:
        """Whether the task's function seems to await I/O outside of a step, and should be given more time.

        It gets at most `_REQUEST_SECONDS`, counted from when it last received an outcome.
        """
        return bool(self.requests) and self.stopwatch() < self.moved_at + _REQUEST_SECONDS

    def on_thread(self, result: asyncio.Future[Any]) -> None:
        """Record that the function awaits work in an executor, until the future `result` is done."""
        self.requests.add(id(result))
        result.add_done_callback(self._end_request)

    def _end_request(self, request: object) -> None:
        if id(request) in self.requests:
            self.requests.remove(id(request))
            self._changed()

    # --- timers -------------------------------------------------------------------------------------------------------

    def timer(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context
    ) -> Timer:
        """Return a `Timer` that the run controls, in place of an asyncio timer that the function sets."""
        timer = Timer(self, when, callback, args, context, self._ticks)
        self.unnamed[id(timer)], self.has_branches = timer, True
        _own_timers.set(
            (*(each for each in _own_timers.get()[-_MAX_NESTED_TIMERS:] if id(each) in self.unnamed), timer)
        )
        if self._anchor:
            self._changed()
        return timer

    def overdue(self, callback: Callable[..., object], context: Context) -> Timer:
        """Return a `Timer` for an asyncio timeout whose deadline had already passed when it was set.

        For example, a replay may reach `asyncio.timeout_at` long after its deadline. If an earlier run stored
        the timeout, it fires at the same position among the outcomes. Otherwise it fires after all stored
        outcomes, before any new step or wait begins.
        """
        timer = self.timer(self.loop.time(), callback, (), context)
        timer.is_overdue = True
        self.ring(timer)
        return timer

    def called(self, name: str) -> None:
        """Record that the function calls the step or wait `name`, so that nearby timers can be named after it.

        For example, a timeout around the step "fetch" is stored as "asyncio.timeout at fetch". If several
        calls are made at once, the alphabetically first name is used, because their order may differ in a
        replay.
        """
        self._anchor = min(self._anchor, name) if self._has_called else name
        self._has_called = True
        if self.has_branches and self.unnamed:
            for timer in _own_timers.get():
                timer.anchor = min(timer.anchor or name, name)

    def resumed(self) -> None:
        """Record that the function has received an outcome, so that `_MAX_SLEEPS` and `_MAX_TIMEOUTS` count afresh."""
        self.moved_at = self.stopwatch()
        self._has_called, self._ticks = False, 0

    def name_timers(self, history: History | None = None) -> list[str]:
        """Name the timers that the function has set since the last call of this method, and return the new names.

        A timer is stored under its name, such as "asyncio.timeout at fetch". Timers that are not to be stored
        get no name. `history` shows whether an earlier run stored a timeout that has already expired.
        """
        names = []
        for timer in self.unnamed.values():
            if self._has_called:
                timer.ticks = 0
            most = _MAX_SLEEPS if timer.is_sleep else _MAX_TIMEOUTS
            if timer.is_of_library and not timer.anchor:
                self.requests.add(id(timer))
            elif timer.ticks == most and not (timer.is_sleep or timer.is_overdue):
                logger.warning(
                    "a task has reached the limit of %d asyncio timeouts in a row, probably in a loop (its "
                    "last step or wait was %r). If the task is suspended, the loop's next timeouts will "
                    "not wake it. Use `ctx.sleep` in that loop instead of an asyncio timeout.",
                    most,
                    self._anchor,
                )
            elif timer.ticks < most:
                kind = "asyncio.sleep" if timer.is_sleep else "asyncio.timeout"
                name = f"{kind} at {(timer.anchor or self._anchor)[:_MAX_ANCHOR_CHARS]}"
                self._counts[name] = self._counts.get(name, 0) + 1
                name = name if self._counts[name] == 1 else f"{name} ({self._counts[name]})"
                if timer.is_overdue and not (history and (name in history.outcomes or name in history.waits)):
                    timer.name_if_fired = name
                    # Do not store this timeout yet. It was still counted above, so that the timeouts nested
                    # in it get the same numbers in every run.
                    continue
                timer.name = name
                self.named[timer.name] = timer
                self.has_rung |= timer.has_rung
                names.append(timer.name)
        self.unnamed.clear()
        return names

    def ring(self, timer: Timer) -> None:
        """Mark a timer as due and wake the run, which decides when the timer fires."""
        if timer.has_rung:
            return
        timer.has_rung = True
        if self.closed:
            timer.fire()
            return
        if timer.name:
            self.has_rung = True
        else:
            self.unrecorded.append(timer)
        self._changed()

    def note_check(self) -> None:
        """Record that the run checks the waits, which include the timers that are due."""
        self.has_rung = False

    def reset_clock(self) -> None:
        """Take back the time by which a replayed timeout has moved the function's clock forward."""
        self.ahead = 0.0

    def fire(self, timer: Timer) -> None:
        """Stop tracking a timer, and schedule its callback."""
        self.unnamed.pop(id(timer), None)
        self.named.pop(timer.name, None)
        self._end_request(timer)
        self._has_called, self._ticks = False, timer.ticks + 1
        timer.fire()

    def name_overdue(self) -> str | None:
        """Give a name to one timeout that had already expired when it was set, so that it can be stored.

        Returns the name, or None if no such timeout is waiting to fire.
        """
        for timer in self.unrecorded:
            if timer.name_if_fired and not (timer.name or timer.cancelled()):
                timer.name = timer.name_if_fired
                self.named[timer.name] = timer
                return timer.name
        return None

    def fire_unrecorded(self) -> bool:
        """Fire one due timer that is not stored as an outcome. Return whether there was such a timer."""
        while self.unrecorded:
            timer = self.unrecorded.popleft()
            if not timer.name and not timer.cancelled():
                self.fire(timer)
                return True
        return False

    def forget(self, timer: Timer) -> None:
        """Stop tracking a timer that the function has cancelled."""
        self.unnamed.pop(id(timer), None)
        self._end_request(timer)
        if self.named.pop(timer.name, None) is not None:
            self._cancelled(timer.name)

    def close(self) -> None:
        """Let all timers fire normally from now on, since they may belong to a client that outlives the run."""
        self.closed, self.ahead = True, 0.0
        if self.has_branches:
            while self.fire_unrecorded():
                pass
            for timer in list(self.named.values()):
                if timer.has_rung:
                    self.fire(timer)
            self.named.clear()
        self._changed = self._cancelled = ignore
        self._main = None


def ignore(*_: object) -> Any:
    """Take the place of a callback whose run is over, so that the callback forms no reference cycle."""
