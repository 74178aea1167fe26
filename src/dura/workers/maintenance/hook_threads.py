"""The threads on which a pool calls the `ended` hooks of tasks that no worker holds."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from threading import Thread
from time import monotonic
from typing import Final

from dura.base.log import logger_of
from dura.base.threads import new_thread
from dura.engine import DurableEngine
from dura.workers import django_connections

logger = logger_of("dura.workers")

_MAX_THREADS: Final = 8

_POOL_END_SECONDS: Final = 3.0
"""How long a pool that ends waits for the hooks."""


class HookThreads:
    """A queue of hook calls, served by threads that are started on demand and end when it is empty.

    A call that hangs blocks neither the pool nor the other calls.
    """

    def __init__(self, engine: DurableEngine) -> None:
        self._engine = engine
        self._calls: deque[Callable[[], None]] = deque()
        self._threads: list[Thread] = []
        self._is_awaited = self._has_warned = False

    def add(self, call: Callable[[], None]) -> None:
        """Queue a call for the next `keep_up`."""
        self._calls.append(call)
        if not self._is_awaited:
            self._is_awaited = True
            self._engine.database.at_pool_end.append(self._finish)

    def keep_up(self) -> None:
        """Start one more thread if calls are waiting; call it about once a second."""
        if not self._calls:
            self._has_warned = False
            return
        self._threads = [thread for thread in self._threads if thread.is_alive()]
        if len(self._threads) < _MAX_THREADS:
            thread = new_thread("dura-ended", self._work)
            thread.start()
            self._threads.append(thread)
        elif not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the `ended` hook is slow or hung; %d tasks that missed their deadline are waiting for it",
                len(self._calls),
            )

    def _work(self) -> None:
        try:
            while True:
                try:
                    call = self._calls.popleft()
                except IndexError:
                    return
                try:
                    copy_context().run(call)
                except BaseException:
                    logger.exception("a hook raised an exception for a task that missed its deadline")
        finally:
            django_connections.close()
            self._engine.close()

    def _finish(self) -> None:
        until = monotonic() + _POOL_END_SECONDS
        self.keep_up()
        # Other pools of the engine call this too, and must not wait for the same hook again.
        threads, self._threads = self._threads, []
        for thread in threads:
            thread.join(max(until - monotonic(), 0))
        if busy := sum(thread.is_alive() for thread in threads):
            left = busy + len(self._calls)
            logger.warning(
                "the pool is stopping, but the `ended` hook has not finished for %d tasks that missed "
                "their deadline",
                left,
            )
