"""Thread pools on which async callers wait for the store.

The event loop's default executor is not used, because the application's slow calls may fill it. Each loop has
its own threads, which end with the loop. Process-wide threads would keep their connections open after
`engine.close()`.
"""

import sys
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Final
from weakref import WeakKeyDictionary, ref
lazy import asyncio
lazy from asyncio import AbstractEventLoop, Future
lazy from concurrent.futures import ThreadPoolExecutor

from dura.base.system.processes.processes import at_fork

_THREADS: Final = 32
"""Maximum threads per event loop, as in asyncio's executor. They start on demand and share server connections."""


def running_loop() -> AbstractEventLoop | None:
    """Return the event loop that the calling thread runs. This does not load asyncio."""
    try:
        return sys.modules["asyncio"].get_running_loop()  # type: ignore[no-any-return]
    except KeyError, AttributeError, RuntimeError:  # Another thread may still be importing asyncio.
        return None


async def on_own_thread[R](function: Callable[[], R]) -> R:
    """Do what `asyncio.to_thread` does, on a thread of dura."""
    return await start_on_own_thread(function)


def start_on_own_thread[R](function: Callable[[], R]) -> Future[R]:
    """Start `function` on one of dura's threads and return its future. Unlike `on_own_thread`, this is not async."""
    loop = asyncio.get_running_loop()
    if (threads := _threads.get(loop)) is None:
        for reference in _threads.keyrefs():
            if (other := reference()) is not None and other.is_closed():
                _threads.pop(other, None)
        threads = _threads[loop] = _Threads(loop)
    # Go through the loop, because that is how an async run learns that its function is waiting for a thread.
    return loop.run_in_executor(None if threads.has_ended else threads.executor, copy_context().run, function)


class _Threads:
    """The executor of one loop. If nobody shuts the loop down, the threads end when this object is collected."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self.executor = ThreadPoolExecutor(_THREADS, "dura-call")
        self.has_ended = False
        self._lifetime = _lifetime(ref(self), ref(loop))
        hooks = sys.get_asyncgen_hooks()
        try:
            sys.set_asyncgen_hooks(finalizer=None)  # The loop's finalizer would keep the loop alive.
            start = anext(self._lifetime)
        finally:
            sys.set_asyncgen_hooks(*hooks)
        next(start.__await__(), None)


async def _lifetime(of: ref[_Threads], on: ref[AbstractEventLoop]) -> AsyncIterator[None]:
    """Shut down the threads when the loop closes this generator. A loop offers no other shutdown hook."""
    try:
        yield
    finally:
        if (threads := of()) is not None and (loop := on()) is not None:
            threads.has_ended = True
            threads.executor.shutdown(wait=False)
            with suppress(RuntimeError):  # The process is exiting, and joins the threads itself.
                # `asyncio.run` next waits for its default executor, and so for these threads.
                loop.run_in_executor(None, threads.executor.shutdown)


_threads: Final[WeakKeyDictionary[AbstractEventLoop, _Threads]] = WeakKeyDictionary()

at_fork(after_in_child=_threads.clear)
