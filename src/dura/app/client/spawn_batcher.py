"""Batches the concurrent `aspawn` calls of one event loop into one thread and one transaction.

No call waits for a batch to fill. A batch has the calls that were made in one iteration of the loop, or while
the previous batch was running.

The application's code for a call, such as a validator, executes on the batch's thread with its caller's context
variables. If the shared transaction fails, each call retries alone, so that it raises only its own error. If a
batch is slow, each of its calls gets a thread, and the next batch starts without waiting.

A call in a batch is finished even if its caller was cancelled. An event loop that shuts down cancels the spawns
that were started in the background, and their tasks must not be lost.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from copy import copy
from typing import Any, Final
from weakref import WeakValueDictionary

from dura.app.definitions.task_definition import Definition
from dura.app.handle import Handle, handle_of
from dura.base.system.processes.processes import at_fork
from dura.db.backend import Backend
from dura.db.concurrency.async_thread_pools import start_on_own_thread
from dura.db.transaction import Transaction
from dura.db.write_queue import WriteRequest
from dura.errors import CommitUnknown, StoreBusy
from dura.records import TaskRef
from dura.store.spawning.insert_tasks import insert_tasks
from dura.store.spawning.new_task import NewTask

type Prepare = Callable[[], tuple[Backend, NewTask] | Handle[Any]]
"""Returns a task with the store that it belongs in, or the handle of a spawn that has joined another transaction."""

_MAX_BATCH_CALLS: Final = 128

_SLOW_SECONDS: Final = 0.05
"""Seconds after which the calls of a batch get their own threads.

One call may be holding up the others, with a slow validator or a locked key.
"""


class Call:
    """One call of `aspawn`. Creating it puts it into a batch, and `outcome` then gets its handle or its error."""

    __slots__ = ("definition", "outcome", "prepare", "prepared", "variables")

    def __init__(self, definition: Definition, prepare: Prepare) -> None:
        loop = asyncio.get_running_loop()
        self.definition, self.prepare, self.variables = definition, prepare, copy_context()
        self.outcome: asyncio.Future[Handle[Any]] = loop.create_future()
        self.prepared: tuple[Backend, NewTask] | None = None
        key = id(loop), id(definition.app)
        if (batch := _latest.get(key)) is None:
            _latest[key] = _Batch(key, [self])
        else:
            batch.waiting.append(self)


class _Batch:
    """A group of calls that share a transaction.

    `_work` and `_store` run on helper threads, possibly several at once, which take calls from the deques. All
    other methods run on the event loop.
    """

    def __init__(self, key: tuple[int, int], calls: list[Call]) -> None:
        self.waiting = calls
        """The calls that have not started.

        The batch takes them in the loop's next iteration, and passes any that arrive later to the next batch.
        """
        self._key, self._loop = key, asyncio.get_running_loop()
        self._runnable: deque[Call] = deque()
        """The calls that have yet to be prepared, or that must be stored alone."""
        self._prepared: deque[Call] = deque()
        self._ended: deque[tuple[Call, Handle[Any] | BaseException]] = deque()
        self._open = self._threads = 0
        self._loop.call_soon(self._begin, context=Context())

    def _begin(self) -> None:
        self._runnable.extend(self.waiting[:_MAX_BATCH_CALLS])
        del self.waiting[:_MAX_BATCH_CALLS]
        self._open = len(self._runnable)
        self._alarm = self._loop.call_later(_SLOW_SECONDS, self._spread)
        self._add_thread()

    def _add_thread(self) -> None:
        try:
            start_on_own_thread(self._work).add_done_callback(self._note_return)
            self._threads += 1
        except RuntimeError as error:  # The process is exiting, or has run out of threads.
            if not self._threads:
                self._ended.extend((call, copy(error)) for call in _take_all(self._runnable))
            self._deliver()

    def _spread(self) -> None:
        self._alarm = self._loop.call_later(_SLOW_SECONDS, self._spread)
        self._deliver()
        for _ in range(min(len(self._runnable) + bool(self._prepared), self._open - self._threads)):
            self._add_thread()

    def _note_return(self, _: object) -> None:
        self._threads -= 1
        self._deliver()

    def _deliver(self) -> None:
        """Wake the callers whose calls have ended, and let the next batch begin."""
        for call, end in _take_all(self._ended):
            self._open -= 1
            if call.outcome.cancelled():
                continue
            if isinstance(end, BaseException):
                call.outcome.set_exception(end)
            else:
                call.outcome.set_result(end)
        if not self._open:
            self._alarm.cancel()
        if _latest.get(self._key) is self:
            del _latest[self._key]
            if calls := [call for call in self.waiting if not call.outcome.cancelled()]:
                _latest[self._key] = _Batch(self._key, calls)
            self.waiting.clear()

    def _work(self) -> None:
        while True:
            try:
                call = self._runnable.popleft()
            except IndexError:
                if not (calls := _take_all(self._prepared)):
                    return
                self._store(calls)
                continue
            try:
                if call.prepared is not None:
                    database, new = call.prepared
                    taker = call.variables.run(database.write, insert_tasks, new)
                    self._ended.append((call, handle_of(call.definition, new, taker)))
                elif isinstance(prepared := call.variables.run(call.prepare), tuple):
                    call.prepared = prepared
                    self._prepared.append(call)
                else:
                    self._ended.append((call, prepared))
            except BaseException as error:  # noqa: BLE001 - it is raised where the result is awaited
                self._ended.append((call, error))

    def _store(self, calls: list[Call]) -> None:
        """Store prepared calls in one transaction, or else make them runnable, so that each is stored alone."""
        databases, tasks = zip(*[call.prepared for call in calls if call.prepared], strict=True)
        if len(calls) == 1 or len(set(databases)) > 1:
            self._runnable.extend(calls)
            return
        request: WriteRequest[Any] = WriteRequest(_place_all, tasks)
        # On PostgreSQL, this waits only briefly for an idempotency key that another transaction has locked.
        with suppress(BaseException):  # Each call meets the error again when it is stored alone.
            databases[0].try_writes([request], meanwhile=lambda: None)
        if isinstance(error := request.error, CommitUnknown | StoreBusy):
            # The calls must not retry alone. After `CommitUnknown` they could spawn twice, and after
            # `StoreBusy` they would wait twice as long.
            for call in calls:
                own = copy(error)
                own.__cause__ = error.__cause__
                self._ended.append((call, own))
        elif error is not None or not request.result:
            self._runnable.extend(calls)
        else:
            databases[0].log_warnings()
            for call, new, taker in zip(calls, tasks, request.result, strict=True):
                self._ended.append((call, handle_of(call.definition, new, taker)))


def _place_all(tx: Transaction, batches: Sequence[Sequence[NewTask]]) -> list[list[TaskRef | None]]:
    return [insert_tasks(tx, tasks) for tasks in batches]


def _take_all[T](items: deque[T]) -> list[T]:
    """Empty a deque from which other threads may take items too."""
    taken: list[T] = []
    with suppress(IndexError):
        while items:
            taken.append(items.popleft())
    return taken


_latest: Final[WeakValueDictionary[tuple[int, int], _Batch]] = WeakValueDictionary()
"""The batch that new calls queue on, by `id(loop)` and `id(app)`."""

at_fork(after_in_child=_latest.clear)
