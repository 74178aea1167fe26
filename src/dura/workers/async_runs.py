"""Async handlers: many runs at the same time on one event loop, which has a thread of its own.

A worker claims a run and hands it over. Everything that waits for the store happens on other threads, so that a commit never stops the
loop. The pool's main thread looks after the leases (`lease_keeper`), so that a handler that blocks the loop does not lose those of all
others.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, Protocol, TypeVar, cast

from dura.current import CurrentClaim, Pool, current
from dura.engine import DurableEngine
from dura.errors import StoreError, StoreMoved
from dura.locks import Lock
from dura.log import logger_of
from dura.records import ClaimedTask
from dura.store.core.settlement import Settlement
from dura.store.operations.insisting import is_final, may_last
from dura.workers.event_loop import EventLoop
from dura.workers.executor import GIVE_BACK_SECONDS, failed, give_back_runs, report_lost
from dura.workers.settling import Unsettled

logger = logger_of("dura.workers")

R = TypeVar("R")

Call = Callable[..., Awaitable[Any]]
"""Calls a function that waits for the store, on another thread."""

_STORE_THREADS: Final = 16
"""Threads that wait for the store. Their operations share commits."""

_ROOM_SECONDS: Final = 0.2
"""How long a worker waits for room, in each turn of its loop."""

_RETRY_SECONDS: Final = 0.1
"""The pause before an outcome that could not be stored is tried again."""

_BLOCKED_SECONDS: Final = 1.0
"""How long the loop may be blocked before that is logged."""

_CANCEL_SECONDS: Final = 1.5
"""How long cancelled handlers may take to end."""

_LEFT_SECONDS: Final = 1.0
"""How long asyncio tasks that handlers have left behind may take to end, and then the threads that wait for the store."""


class AsyncHandler(Protocol):
    """Executes a run on the event loop."""

    def is_limited(self, queue: str) -> bool:
        """Whether the queue has a limit."""

    async def run(self, engine: DurableEngine, claim: CurrentClaim, call: Call) -> Settlement | None:
        """Execute it. Returns what becomes of it; None if its claim has ended."""


class AsyncRuns:
    """The runs of a pool that are executed on its event loop."""

    def __init__(self, engine: DurableEngine, concurrency: int, lease_seconds: float) -> None:
        self._engine = engine
        self._lease_seconds = lease_seconds
        self._room = threading.Semaphore(concurrency)
        self._without_room: set[int] = set()
        self._lock = Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._store_threads = _StoreThreads()
        self._running: dict[int, ClaimedTask] = {}
        """By their identities: a run that was parked can be claimed again while its function still ends here."""
        self._interruptible: dict[int, asyncio.Task[None]] = {}
        """By the same identities: handlers that are running and were not interrupted yet. Only the loop's thread uses it."""
        self._closing = False
        self._pinged = self._answered = 0.0
        self._reported = False

    def tasks(self) -> list[ClaimedTask]:
        """The runs that are being executed."""
        return list(self._running.copy().values())

    def is_full(self) -> bool:
        """Whether a worker holds a run for which there is no room."""
        return bool(self._without_room)

    def start(self, handler: AsyncHandler, task: ClaimedTask, pool: Pool) -> bool:
        """Take over a run that a worker has claimed. Returns False if there was no room for a moment."""
        if not self._room.acquire(blocking=False):
            self._without_room.add(id(task))
            has_room = self._room.acquire(timeout=_ROOM_SECONDS)
            self._without_room.discard(id(task))
            if not has_room:
                return False
        loop = self._loop or self._start_loop()
        # From now on, its lease is renewed here. The loop may be blocked.
        self._running[id(task)] = task
        loop.call_soon_threadsafe(lambda: loop.create_task(self._execute(handler, task, pool)))
        return True

    def _start_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                loop = EventLoop()
                self._thread = threading.Thread(
                    target=self._run_loop, args=(loop,), name="dura-loop", daemon=True
                )
                self._thread.start()
                self._loop = loop
            return self._loop

    def _run_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        while not self._closing:
            try:
                loop.run_forever()
            except (SystemExit, KeyboardInterrupt):
                # Python stops the loop when this is raised. The code that awaits the raising code gets it too.
                logger.exception("something in an async task has tried to end the process")
        if left := asyncio.all_tasks(loop):
            for task in left:
                task.cancel()
            loop.run_until_complete(asyncio.wait(left, timeout=_LEFT_SECONDS))
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()

    async def call(self, function: Callable[..., R], *args: Any) -> R:
        """Call a function that waits for the store, on another thread. If the caller is cancelled, that is raised afterwards."""
        called = _StoreCall(partial(function, *args))
        self._store_threads.submit(called.execute)
        cancelled = None
        while not called.is_done:
            try:
                await called.wait()
            except asyncio.CancelledError as error:
                cancelled = error
        if (raised := cancelled or called.error) is not None:
            raise raised
        return cast("R", called.result)

    async def _execute(self, handler: AsyncHandler, task: ClaimedTask, pool: Pool) -> None:
        claim = CurrentClaim(self._engine, task)
        claim.pool = pool
        current.set(claim)
        this = asyncio.current_task()
        assert this is not None
        self._interruptible[id(task)] = this
        try:
            try:
                settlement = await handler.run(self._engine, claim, self.call)
            except Exception as error:
                if isinstance(error, StoreError) and not self._engine.database.was_unavailable(error):
                    raise
                settlement = failed(claim, error)
            finally:
                self._interruptible.pop(id(task), None)
            if settlement is not None:
                await self._settle(task, settlement)
        except asyncio.CancelledError:
            # The pool stops, or the claim has ended.
            if not claim.ended:
                await self.call(give_back_runs, self._engine, [task], GIVE_BACK_SECONDS)
        except Exception:
            logger.exception(
                "%s: the outcome of task %s is unknown; its lease will expire", task.name, task.task_id
            )
        finally:
            del self._running[id(task)]
            self._room.release()
            if handler.is_limited(task.queue):
                # No worker claims along with this settlement, and the pool would notice the free room up to 25 ms later.
                for signal in self._engine.database.work_signals:
                    signal.notify()

    async def _settle(self, task: ClaimedTask, settlement: Settlement) -> None:
        """Store the outcome. A locked store is tried again until the lease would be over, a server or a copy for longer."""
        give_up, unsettled = time.monotonic() + self._lease_seconds, None
        while True:
            try:
                lost = await self.call(self._engine.settle, settlement)
            except StoreError as error:
                if is_final(error):
                    logger.warning(
                        "%s: the outcome of task %s was not stored: %s", task.name, task.task_id, error
                    )
                    return
                if time.monotonic() > give_up and not (may_last(error) or isinstance(error, StoreMoved)):
                    raise
                unsettled = unsettled or Unsettled(self._engine, task)
                if (instead := await self.call(unsettled.instead_of, settlement, error)) is None:
                    return
                settlement = instead
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                if lost is not None:
                    report_lost(task, lost)
                return

    # --- called by other threads --------------------------------------------------------------------------------------

    def interrupt(self, tasks: list[ClaimedTask]) -> None:
        """Interrupt runs whose claims have ended, or whose tasks are to be cancelled. Each is interrupted once, so that it can clean up."""
        if self._loop is not None and tasks:
            self._loop.call_soon_threadsafe(self._cancel, tasks)

    def _cancel(self, tasks: list[ClaimedTask]) -> None:
        for task in tasks:
            if (running := self._interruptible.pop(id(task), None)) is not None:
                running.cancel()

    def check_loop(self) -> None:
        """Log which code blocks the event loop, if any does."""
        loop, thread, now = self._loop, self._thread, time.monotonic()
        if loop is None or thread is None or not self._running:
            return
        if self._answered >= self._pinged:
            self._pinged, self._reported = now, False
            loop.call_soon_threadsafe(self._answer)
        elif now - self._pinged > _BLOCKED_SECONDS and not self._reported:
            self._reported = True
            frame = sys._current_frames().get(thread.ident or 0)  # noqa: SLF001 - there is no other way to another thread's stack
            where = "".join(traceback.format_stack(frame)[-3:]) if frame is not None else "unknown"
            logger.warning(
                "the event loop of %d async tasks has been blocked for %.0f s. Await something there, or pass the function to "
                "ctx.step, which runs it on a thread. It is at:\n%s",
                *(len(self._running), now - self._pinged, where),
            )

    def _answer(self) -> None:
        self._answered = time.monotonic()

    def close(self) -> None:
        """Cancel the handlers that are still running, give their runs back, and end the loop's thread."""
        loop, thread = self._loop, self._thread
        if loop is not None and thread is not None:
            deadline = time.monotonic() + _CANCEL_SECONDS
            while self._running and time.monotonic() < deadline:
                self.interrupt(self.tasks())
                time.sleep(0.01)
            self._closing = True
            loop.call_soon_threadsafe(loop.stop)
            thread.join(_CANCEL_SECONDS)
            self._loop = None
        self._store_threads.shutdown()


class _StoreCall:
    """A call on another thread. `run_in_executor` would need two more futures, and a third one to outlast a cancellation."""

    __slots__ = ("_function", "_loop", "_waiter", "error", "is_done", "result")

    def __init__(self, function: Callable[[], object]) -> None:
        self.is_done = False
        self.result: object = None
        self.error: BaseException | None = None
        self._function, self._loop = function, asyncio.get_running_loop()

    def wait(self) -> asyncio.Future[None]:
        self._waiter: asyncio.Future[None] = self._loop.create_future()
        return self._waiter

    def execute(self) -> None:
        try:
            self.result = self._function()
        except BaseException as error:  # noqa: BLE001 - it is raised where the result is awaited
            self.error = error
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._finish)

    def _finish(self) -> None:
        self.is_done = True
        if not self._waiter.done():
            self._waiter.set_result(None)


class _StoreThreads:
    """Daemon threads that wait for the store. Those of a `ThreadPoolExecutor` would keep the process from ending while it is locked."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._threads: list[threading.Thread] = []

    def submit(self, call: Callable[[], None]) -> None:
        """Call a function on one of the threads. Only the event loop calls this."""
        if not self._idle.acquire(blocking=False) and len(self._threads) < _STORE_THREADS:
            self._threads.append(threading.Thread(target=self._work, name="dura-store", daemon=True))
            self._threads[-1].start()
        self._calls.put(call)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call  # What it holds must not wait for the next call.
            self._idle.release()

    def shutdown(self) -> None:
        """End the threads. Those that still wait for the store after a moment are left behind."""
        deadline = time.monotonic() + _LEFT_SECONDS
        for _ in self._threads:
            self._calls.put(None)
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0))
