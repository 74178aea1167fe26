"""Async handlers: many runs at the same time on one event loop, which has a thread of its own.

A worker claims a run and hands it over. Everything that waits for the store happens on other threads, so that a commit never stops the
loop. The pool's main thread looks after the leases (`lease_keeper`), so that a handler that blocks the loop does not lose those of all
others.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, Protocol, TypeVar, cast

from dura.current import CurrentClaim, Listening, Pool, current
from dura.engine import DurableEngine
from dura.errors import StoreError
from dura.locks import Lock
from dura.log import logger_of
from dura.records import ClaimedTask
from dura.store.core.settlement import Settlement
from dura.store.operations.passing import Search
from dura.workers import django_connections
from dura.workers.event_loop import EventLoop
from dura.workers.executor import (
    GIVE_BACK_SECONDS,
    RETRY_SECONDS,
    Settling,
    failed,
    give_back_runs,
    report_end,
)
from dura.workers.loop_watch import LoopWatch
from dura.workers.slots import Slots
from dura.workers.worker import WorkerOptions

logger = logger_of("dura.workers")

R = TypeVar("R")

Call = Callable[..., Awaitable[Any]]
"""Calls a function that waits for the store, on another thread."""

_STORE_THREADS: Final = 16
"""Threads that wait for the store. Their operations share commits."""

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

    def __init__(self, options: WorkerOptions) -> None:
        ordinary = set(options.runnable_names) - options.async_names
        search = Search(options.engine.database, ordinary, options.stop_event.is_set)
        self.slots = Slots(options.concurrency or 0, search, options.signal)
        self._options = options
        self._engine = options.engine
        self._lock = Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._store_threads = _StoreThreads()
        self._running: dict[int, ClaimedTask] = {}
        """By their identities: a run that was parked can be claimed again while its function still ends here."""
        self._interruptible: dict[int, asyncio.Task[None]] = {}
        """By the same identities: handlers that are running and were not interrupted yet. Only the loop's thread uses it."""
        self._closing = False
        self._watch: LoopWatch | None = None

    def tasks(self) -> list[ClaimedTask]:
        """The runs that are being executed."""
        return list(self._running.copy().values())

    def listening(self) -> dict[str, Listening]:
        """The runs that want to hear of messages and events, by their tasks."""
        claims = self._options.executing.copy()
        return {claim.task.task_id: found for claim in claims if (found := claim.listening) is not None}

    def start(self, handler: AsyncHandler, task: ClaimedTask, pool: Pool) -> None:
        """Take over a run that a worker has claimed, and the slot that it has reserved."""
        loop = self._loop or self.loop()
        # From now on, its lease is renewed here. The loop may be blocked.
        self._running[id(task)] = task
        loop.call_soon_threadsafe(lambda: loop.create_task(self._execute(handler, task, pool)))

    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop. It starts when it is first needed."""
        with self._lock:
            if self._loop is None:
                loop = EventLoop()
                self._thread = threading.Thread(
                    target=self._run_loop, args=(loop,), name="dura-loop", daemon=True
                )
                self._thread.start()
                self._watch = LoopWatch(
                    loop, self._thread.ident or 0, self._engine.database, self._options.packages
                )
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
        assert self._watch is not None
        claim.enter(self._options.executing, self._watch.note_running())
        try:
            try:
                django_connections.renew_for_async()
                settlement = await handler.run(self._engine, claim, self.call)
            except Exception as error:
                if isinstance(error, StoreError) and not self._engine.database.was_unavailable(error):
                    raise
                settlement = failed(claim, error)
            finally:
                self._interruptible.pop(id(task), None)
                claim.leave(self._options.executing)
                django_connections.renew_for_async()
            if settlement is not None:
                settling = Settling(claim, settlement)
                while not await self.call(settling.try_once):
                    await asyncio.sleep(RETRY_SECONDS)
            if claim.run is not None:
                await self.call(report_end, claim)
        except asyncio.CancelledError:
            # The pool stops, or the claim has ended.
            if not claim.ended:
                await self.call(give_back_runs, self._engine, [task], GIVE_BACK_SECONDS)
        except Exception:
            logger.exception(
                "%s: the outcome of task %s is unknown; its lease will expire", task.name, task.task_id
            )
        finally:
            claim.run = None
            del self._running[id(task)]
            self.slots.release()
            if handler.is_limited(task.queue):
                # No worker claims along with this settlement, and the pool would notice the free room up to 25 ms later.
                for signal in self._engine.database.work_signals:
                    signal.notify()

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
        """Log which code blocks the event loop, if any does. Call it several times a second."""
        if self._watch is not None:
            self._watch.check(len(self._running))

    def blockage(self) -> str | None:
        """What blocks the event loop, as `dura_pools.blocked` has it; None if it runs."""
        return None if self._watch is None else self._watch.blockage()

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
