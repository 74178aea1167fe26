"""A run of an async task: the same as `TaskRun`, but several calls of the context may be in progress at the same time.

The run must not be parked, fail or complete while a step is in progress: the step would have its effect, but lose its result and run again.
So everything that ends the run waits until no call is in progress. `gather(ctx.step(...), ctx.ask(...))` is the common case. A call counts
as in progress from its start, since looking up a step's outcome takes time too.

When the run has ended, nothing is raised in the function. Its calls simply do not return, and the function is cancelled.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

from dura.app.run import Stop, TaskRun
from dura.errors import StoreError, Unfit
from dura.log import logger_of
from dura.store.events import Wait
from dura.store.outcomes import Stored
from dura.store.transaction import claims_version
from dura.store.transitions import NO_LONGER_HELD
from dura.workers.async_runs import Call

R = TypeVar("R")

logger = logger_of("dura.app")

in_step: Final[ContextVar[bool]] = ContextVar("dura_in_step", default=False)
"""Whether the code that is executing belongs to a step."""

_TURNS: Final = 20
"""How many times the event loop runs, so that other coroutines of the task can begin a step, before the run is parked."""

_LOOK_SECONDS: Final = 1.0
"""How often to check whether the waits of some coroutines are over while others execute steps."""

_CANCEL_SECONDS: Final = 5.0
"""How long a cancelled function may take to end, once no step is in progress."""

_PAUSE: Final = 0.01


class AsyncRun:
    """The run of an async function. All of it happens on the event loop."""

    def __init__(self, run: TaskRun, call: Call) -> None:
        self.run = run
        self.call = call
        """Calls a function that waits for the store, on another thread."""
        self.in_progress = 0
        """How many calls of the context are in progress, without those that wait."""
        self.unfit: Unfit | None = None
        """Set if a stored value does not fit today's code. The run is left to others when no step is in progress."""
        self._changed = asyncio.Event()
        """Set when a call has ended, has begun to wait, or has found its outcome."""
        self._waits: dict[asyncio.Future[Stored], Wait] = {}
        """What the function waits for."""
        self._returning: dict[asyncio.Future[None], int] = {}
        """Calls whose outcomes were stored in an earlier run, by their place in the order in which that happened."""
        self._replay: asyncio.Task[None] | None = None
        self._parking: asyncio.Task[None] | None = None
        self._settling = asyncio.Lock()
        """Held while the run is being parked. Calls that begin meanwhile wait for the result."""
        self._ended = asyncio.Event()
        """Set once nothing more can be done in this run."""
        self._closed = asyncio.Event()
        """Set once the function has ended, or must end."""

    # --- the function -------------------------------------------------------------------------------------------------

    async def execute(self, function: Awaitable[R]) -> R:
        """Await the task's function, and the steps that it has begun and not awaited.

        Raises:
            Stop: The run has ended before the function.
        """
        main = asyncio.ensure_future(without_exit(function))
        ended = asyncio.ensure_future(self._ended.wait())
        try:
            await asyncio.wait({main, ended}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            ended.cancel()
            stopped = await self._close(main)
        if stopped or self.run.claim.ended:
            raise Stop
        # What has become of steps that the function did not await does not matter.
        self.run.stopped, self.run.settlement = False, None
        if main.cancelled():
            raise RuntimeError("the task's function cancelled itself")
        return main.result()

    async def _close(self, main: asyncio.Future[Any]) -> bool:
        """Cancel the function unless it has ended, and wait for the calls in progress. Returns whether the run had ended before."""
        async with self._settling:
            stopped = self.run.stopped or self._ended.is_set()
            self._closed.set()
        main.cancel()
        if self.in_progress:
            await self.quiet()
        for outcome in self._waits:
            outcome.cancel()
        self._changed.set()
        if not main.done():
            await asyncio.wait({main}, timeout=_CANCEL_SECONDS)
        if not main.done():
            task = self.run.claim.task
            logger.warning("%s: task %s does not end although it was cancelled", task.name, task.task_id)
        elif not main.cancelled():
            main.exception()  # Python would report one that nobody looks at.
        return stopped

    # --- calls of the context -----------------------------------------------------------------------------------------

    def refuse_in_step(self, name: str, what: str) -> None:
        """Raise if this is called inside a step."""
        if in_step.get():
            raise self.run.asked_in_step(name, what)

    @asynccontextmanager
    async def calling(self, name: str, what: str = "step", *, again: bool = False) -> AsyncIterator[None]:
        """Check that the function may make this call now, and count it as in progress. If it ends the run, it does not return."""
        self.refuse_in_step(name, what)
        async with self._settling:
            pass
        if self._closed.is_set():
            await self._never()
        try:
            self.run.begin(name, what, again=again)
            self.in_progress += 1
            try:
                yield
            finally:
                self.in_progress -= 1
                self._changed.set()
        except Stop:
            await self.quiet()
            self._ended.set()
            await self._never()

    async def end_with(self, name: str, end: Callable[[], None]) -> NoReturn:
        """End the run by a function that waits for the store, as soon as no call is in progress."""
        self.refuse_in_step(name, "call")
        while not (self.run.stopped or self._closed.is_set()):
            await self.quiet()
            async with self._settling:
                if not (self.in_progress or self.run.stopped or self._closed.is_set()):
                    try:
                        await self.call(end)
                    except (*NO_LONGER_HELD, StoreError) as error:
                        self.run.lose(error)
                    self.run.stop()
                    self._ended.set()
        await self._never()

    async def _never(self) -> NoReturn:
        """Wait until the function is cancelled."""
        # Without a loop, this ends a function that is garbage and catches everything. It would run for ever.
        await asyncio.sleep(0)
        await self._closed.wait()
        # A function that goes on although it was cancelled must not keep the loop from others.
        await asyncio.sleep(_PAUSE)
        raise asyncio.CancelledError

    async def find(self, name: str, was: str | None = None, *, only_kept: bool = False) -> Stored | None:
        """A step's outcome, if it has one; with `only_kept`, if it had one when the run began."""
        run = self.run
        if run.is_new() and run.claim.notes.knows_unused(name, claims_version.value):
            return None
        found: Stored | None = await self.call(run.find_kept if only_kept else run.find, name, was)
        if found is not None:
            await self._in_turn(name, was)
        return found

    async def _in_turn(self, name: str, was: str | None = None) -> None:
        """Wait for the turn of an outcome from an earlier run: they return in the order in which they were stored.

        So the winner of a race between branches is the same in every run.
        """
        place = self.run.place(name, was)
        if place is None:
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._returning[turn] = place
        self._changed.set()
        if self._replay is None or self._replay.done():
            self._replay = asyncio.get_running_loop().create_task(self._return_in_turn())
        await turn

    async def _return_in_turn(self) -> None:
        """Return the outcome that was stored first, once the function has made every call that it can make without it."""
        while self._returning:
            await _turns()
            if self.in_progress > len(self._returning) and not self._closed.is_set():
                # Another call still looks for its outcome, which may be an earlier one.
                self._changed.clear()
                await self._changed.wait()
                continue
            turn = min(self._returning, key=self._returning.__getitem__)
            del self._returning[turn]
            if not turn.done():
                turn.set_result(None)

    async def quiet(self) -> None:
        """Wait until no call is in progress, nor about to begin."""
        while True:
            await _turns()
            if not self.in_progress:
                return
            self._changed.clear()
            await self._changed.wait()

    # --- waiting ------------------------------------------------------------------------------------------------------

    async def wait(
        self,
        name: str,
        what: str,
        event: str,
        timeout: float | None,
        *,
        again: bool = False,
        **how: Any,
    ) -> Stored:
        """A waiting step's outcome. If nothing else can go on meanwhile, the run is parked. `how`: further fields of `Wait`."""
        async with self.calling(name, what, again=again):
            found: Stored | None = None if self.run.is_new() else await self.call(self.run.find_kept, name)
            if found is not None:
                await self._in_turn(name)
            outcome: asyncio.Future[Stored] = asyncio.get_running_loop().create_future()
            if found is not None:
                outcome.set_result(found)
            else:
                self._waits[outcome] = self.run.wanted(name, event, timeout, **how)
                if self._parking is None or self._parking.done():
                    self._parking = asyncio.get_running_loop().create_task(self._park())
        try:
            return await outcome
        finally:
            self._waits.pop(outcome, None)

    async def _park(self) -> None:
        """Park the run as soon as all its coroutines wait. Until then, return the outcomes that have arrived."""
        noted: set[asyncio.Future[Stored]] = set()
        next_look = 0.0
        while self._waits and not self._ended.is_set() and not self._closed.is_set():
            await _turns()
            if not self.in_progress:
                async with self._settling:
                    # A call may have begun while this waited for the lock.
                    if self._waits and not (self.in_progress or self.run.stopped or self._closed.is_set()):
                        await self._look(parks=True)
                    if self.run.stopped:
                        self._ended.set()
                continue
            self._changed.clear()
            if self._returning:
                # Outcomes of earlier runs come first.
                await self._changed.wait()
            elif self._waits.keys() - noted or time.monotonic() >= next_look:
                noted, next_look = set(self._waits), time.monotonic() + _LOOK_SECONDS
                await self._look(parks=False)
            else:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._changed.wait(), next_look - time.monotonic())

    async def _look(self, *, parks: bool) -> None:
        """Return outcomes to those that wait for them. If there is none, park the run, or only note what it waits for."""
        waits, run = self._waits.copy(), self.run
        if not waits:
            return  # The wait is over already.
        try:
            if parks:
                await self.call(run.note_unreached)
            outcomes = await self.call(partial(run.store.wait_for_any, list(waits.values()), parks=parks))
        except (*NO_LONGER_HELD, StoreError) as error:
            run.lose(error)
        except Exception as error:  # noqa: BLE001 - it belongs to those who wait
            for waiting in waits:
                if not waiting.done():
                    waiting.set_exception(error)
        else:
            if outcomes is None:
                run.stop()
                return
            for waiting, outcome in zip(waits, outcomes, strict=True):
                if outcome is not None and not waiting.done():
                    waiting.set_result(outcome)


async def _turns() -> None:
    """Let other coroutines go on until they wait for something."""
    for _ in range(_TURNS):
        await asyncio.sleep(0)


async def without_exit(function: Awaitable[R]) -> R:
    """Await a function. SystemExit, which would end the event loop with all of its tasks, becomes an ordinary exception."""
    try:
        return await function
    except (SystemExit, KeyboardInterrupt) as error:
        raise RuntimeError(f"it raised {error!r}") from error
