"""Lets code outside of tasks wait until a task ends or publishes a stream item.

`result`, `aresult` and `stream` each wait on a future. One background thread watches the store for commits.
After a commit it reads all awaited tasks with one query, and wakes each event loop at most once.
"""

import atexit
import os
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from typing import Any, Final
from weakref import finalize, ref
lazy import asyncio

from dura.base.log import logger_of
from dura.base.runtime.locks import LATE_PATCH, Lock, is_patched_late
from dura.db.concurrency.poll_backoff import Pace
from dura.engine import DurableEngine
from dura.errors import EngineError
from dura.store.queries.engine_queries import ended
from dura.store.waits.streams import last_numbers

logger = logger_of("dura.app")

_POLL_SECONDS: Final = 1.0
"""Seconds between two checks of the awaited tasks when no commit is noticed."""

_WAIT_SECONDS: Final = 0.2

_PAUSE_FACTOR: Final = 10
"""While a stream is being read, the pause after a check lasts at most this many times as long as the check."""

_PAUSE_PER_TASK: Final = 0.00003
"""Seconds that each awaited task adds to the minimum pause between checks, since a check reads them all."""

_LINGER_SECONDS: Final = 0.025
"""Seconds that the connection stays open after the last wait, in case the caller soon waits for another task."""

_END_SECONDS: Final = 1.0

_IDLE_SECONDS: Final = 5.0
"""Seconds that the watcher thread keeps running when nobody waits."""


class Endings:
    """Hands out futures that are resolved when a task ends or publishes, and runs the thread that resolves them."""

    def __init__(self, engine: DurableEngine) -> None:
        self._engine = engine
        self._exiting = False
        self._is_orphaned = False
        """Whether the application was garbage-collected, so that no new caller is expected."""
        self._begin()

    def _begin(self) -> None:
        self._lock = Lock()
        self._waiting: dict[str, dict[Future[None] | asyncio.Future[Any], int | None]] = {}
        """The pending futures by task id, each with its argument `after`."""
        self._watcher: threading.Thread | None = None
        self._woken = Lock()
        """A lock used as a signal: releasing it wakes the watcher thread.

        `threading.Event` is not used, because a Ctrl-C during `Event.set` may leave the event's internal lock
        held.
        """
        self._pace = Pace(_PAUSE_PER_TASK)
        self._pid = os.getpid()

    def future(self, task_id: str, after: int | None = None) -> Future[None]:
        """Return a future that is resolved when the task ends or is removed.

        With `after`, the future is also resolved when the task publishes a stream item with a higher number.

        After this call, the caller must check whether that has already happened. It must cancel the future
        when it stops waiting.
        """
        future: Future[None] = Future()
        self.add([(task_id, future)], after)
        return future

    def add(
        self, futures: Sequence[tuple[str, Future[None] | asyncio.Future[Any]]], after: int | None = None
    ) -> None:
        """Do what `future` does for pairs of a task's id and a future. An asyncio future is passed to `resolve`."""
        if self._pid != os.getpid():
            # Reset the state after a fork. The child has no watcher thread, and the lock may have been held
            # by a thread of the parent.
            self._begin()
        if self._watcher is None and is_patched_late():
            raise EngineError(f"waiting for task {futures[0][0]} would freeze this process: {LATE_PATCH}")
        if after is None:
            self._pace.expect()
        with self._lock:
            self._add(futures, after)
            if self._watcher is None or not self._watcher.is_alive():
                self._watcher = threading.Thread(target=self._watch, name="dura-endings", daemon=True)
                atexit.register(self._end, self._watcher)
                self._watcher.start()
        self._wake()

    def _add(self, futures: Sequence[tuple[str, Any]], after: int | None) -> None:
        for task_id, future in futures:
            self._waiting.setdefault(task_id, {})[future] = after

    def end_with(self, app: object) -> None:
        """Stop the watcher thread once `app` is garbage-collected, since the thread keeps the store's files open.

        The thread first resolves the futures that callers still wait for.
        """
        # Use a weak reference. A strong one would keep an engine open that `app.use` has since replaced.
        finalize(app, self._orphan, ref(self)).atexit = False

    @staticmethod
    def _orphan(reference: ref[Endings]) -> None:
        """Tell the watcher thread that the application is gone. This runs as a finalizer, so it must take no lock."""
        if endings := reference():
            endings._is_orphaned = True  # noqa: SLF001
            endings._wake()  # noqa: SLF001

    def _wake(self) -> None:
        with suppress(RuntimeError):  # The lock is already released, so a wake-up is pending.
            self._woken.release()

    def _end(self, thread: threading.Thread) -> None:
        """Stop the watcher thread at process exit, so that its connection closes and leaves no WAL file behind."""
        self._exiting = True
        self._wake()
        if thread.is_alive():
            thread.join(_END_SECONDS)

    def _watch(self) -> None:
        next_look, pause = 0.0, _WAIT_SECONDS
        with self._engine.database.watcher(self._pace, of_endings=True) as watcher:
            while self._is_wanted():
                try:
                    timeout, pause = pause, _WAIT_SECONDS
                    if watcher.wait(timeout) or time.monotonic() >= next_look:
                        began = time.monotonic()
                        next_look = began + _POLL_SECONDS
                        # Keep the next pause short while a stream is read. A reply is often published just
                        # after the commit of the message that it answers, and should not be delayed by a full
                        # pause.
                        if self._resolve_ready_futures():
                            pause = min(_PAUSE_FACTOR * (time.monotonic() - began), _WAIT_SECONDS)
                except Exception as error:  # noqa: BLE001 - all callers would wait forever without this thread
                    with self._lock:
                        task_ids, _ = self._awaited()
                    if task_ids:  # If all callers have left, the store may have been removed on purpose.
                        logger.warning("cannot check whether the awaited tasks have ended: %s", error)
                        time.sleep(_WAIT_SECONDS)
        self._engine.close()

    def _is_wanted(self) -> bool:
        """Return whether the watcher thread should continue. If nobody waits, first wait briefly for a new caller."""
        if not self._wait_for_caller(_LINGER_SECONDS):
            self._engine.close()
            self._wait_for_caller(_IDLE_SECONDS)
        with self._lock:
            if self._is_orphaned:
                self._awaited()  # This call drops the cancelled futures.
            if self._waiting and not self._exiting:
                return True
            self._watcher = None
            atexit.unregister(self._end)
            return False

    def _wait_for_caller(self, seconds: float) -> bool:
        """Return whether a caller is waiting, or starts to wait within `seconds`.

        The loop is needed because a wake-up may be left over from a caller whose future is already resolved.
        """
        while not self._waiting:
            if self._exiting or self._is_orphaned or not self._woken.acquire(timeout=seconds):
                return False
        return True

    def _resolve_ready_futures(self) -> bool:
        """Read the awaited tasks, and resolve the futures that are ready. Return whether a stream is being read."""
        with self._lock:
            task_ids, readers = self._awaited()
            # The read must not answer a wait that begins after it, since the task may be requeued in between.
            asked = self._futures_by_task()
        over, numbers = self._engine.database.read_without_snapshot(
            lambda connection: (
                ended(connection, task_ids, self._engine.db_path),
                last_numbers(connection, readers) if readers else {},
            )
        )
        if over:
            self._pace.rest()
            if len(task_ids) - len(over) > len(readers):
                self._pace.expect()
        self._pace.tasks = len(task_ids)
        with self._lock:
            ready = self._take(asked, over, numbers)
        by_loop: dict[asyncio.AbstractEventLoop, list[Any]] = {}
        for future, end in ready:
            if type(future) is not Future:
                by_loop.setdefault(future.get_loop(), []).append((future, end))
            elif future.set_running_or_notify_cancel():
                resolve([(future, end if isinstance(end, Exception) else None)])
        for loop, ends in by_loop.items():
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(resolve, ends)
        return bool(readers)

    def _futures_by_task(self) -> dict[str, tuple[Any, ...]]:
        """Return a copy of the futures that wait now. The caller must hold the lock."""
        return {task_id: tuple(futures) for task_id, futures in self._waiting.items()}

    def _take(
        self, asked: Mapping[str, Sequence[Any]], over: Mapping[str, object], numbers: Mapping[str, int]
    ) -> list[tuple[Any, object]]:
        """Remove and return, with their results, the `asked` futures of ended tasks and those with new items."""
        ready: list[tuple[Any, object]] = []
        for task_id, end in over.items():
            waiting = self._waiting.pop(task_id, {})
            for future in asked[task_id]:
                if future in waiting:
                    del waiting[future]
                    ready.append((future, end))
            if waiting:
                self._waiting[task_id] = waiting
        for task_id, last in numbers.items():
            waiting = self._waiting.get(task_id, {})
            for future, after in list(waiting.items()):
                if after is not None and after < last:
                    del waiting[future]
                    ready.append((future, None))
        return ready

    def _awaited(self) -> tuple[list[str], list[str]]:
        """Drop the futures that are done, and return the ids of all awaited tasks and of those whose streams are read.

        The caller must hold the lock.
        """
        readers = set()
        for task_id, futures in list(self._waiting.items()):
            for future, after in list(futures.items()):
                if future.done():
                    del futures[future]
                elif after is not None:
                    readers.add(task_id)
            if not futures:
                del self._waiting[task_id]
        return list(self._waiting), list(readers)


def resolve(ends: Sequence[tuple[Future[Any] | asyncio.Future[Any], object]]) -> None:
    """Give each future that is not done its value from `engine_queries.ended`, or raise a copy of an error in it."""
    for future, end in ends:
        if future.done():
            continue
        if isinstance(end, BaseException):
            future.set_exception(error := copy(end))
            error.__cause__ = end.__cause__
        else:
            future.set_result(end)
