"""Buffers the stream items that runs publish, and writes them to the store in batches.

One background thread per store writes the items of all runs together. The first item is written at once, and
later items after short pauses, so that streaming many small items does not cost one commit each. A run writes
its buffered items before it stores any outcome, so all items of a finished step are in the store.
"""

import atexit
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from dura.base.runtime.locks import Lock
from dura.base.system.processes.processes import at_fork
from dura.db.backend import Backend
from dura.db.transaction import Transaction
from dura.errors import CommitUnknown, EngineError, LeaseLost, StoreError
from dura.store.claims.fencing import require_held
from dura.store.steps.checkpoints import Holder
from dura.store.waits import streams
from dura.store.waits.streams import Appending, Batch, NewItem

_PAUSE: Final = 0.02
"""Seconds that the writer thread sleeps between two writes, so that others can take the write lock."""

_ERROR_PAUSE: Final = 0.5

_POOL_END_SECONDS: Final = 5.0

_EXIT_SECONDS: Final = 1.0
"""Seconds to wait for the writer thread when the process exits."""

_MAX_BUFFERED_ITEMS: Final = 10_000
"""Maximum number of buffered items per run. At this number, `publish` blocks until they are written."""


class Outbox:
    """Buffers the stream items that one run publishes. It is thread-safe."""

    def __init__(self, database: Backend, task_id: str, holder: Holder, *, had_items: bool) -> None:
        self.holder = holder
        self.waiting: list[NewItem] = []
        self.after: int | None = None
        """The stream's sequence number just before the items of the last write, if that write's commit is uncertain.

        The next write uses it to avoid storing the items twice. It is set on `CommitUnknown`, and is None
        again once a write has succeeded.
        """
        self.is_lost = False
        """Whether buffered items were dropped, because the worker had lost its claim on the run."""
        self._database, self._task_id, self._had_items = database, task_id, had_items
        self._steps: set[str] = set()
        """The steps that have published in this run."""
        self._writer = _writer_for(self._database)

    def publish(self, item: NewItem) -> None:
        """Buffer an item for the writer thread. This only blocks if `_MAX_BUFFERED_ITEMS` items are buffered."""
        self._steps.add(item.step)
        self.waiting.append(item)
        self._writer.notify(self, self._database)
        if len(self.waiting) >= _MAX_BUFFERED_ITEMS:
            self.write()

    def write(self) -> None:
        """Write the buffered items now.

        Raises:
            LeaseLost: Items were dropped because the worker had lost its claim. The caller must not store the
                step's result then. A replay would skip the step, and the items would never be published.
        """
        if self.waiting:
            self._writer.write(self._database, self)
        if self.is_lost:
            raise LeaseLost(
                f"the worker lost its claim on run {self.holder.run_id} before the published stream items "
                "were stored"
            )

    def may_have(self, step: str) -> bool:
        """Whether the step may have published stream items, judged without reading the store."""
        return self._had_items or step in self._steps

    def withdraw(self, step: str) -> None:
        """Withdraw the stream items that a step has published, so that readers discard them."""
        if step in self._steps or (
            self._had_items
            and self._database.read(partial(streams.has_published, task_id=self._task_id, step=step))
        ):
            self._writer.withdraw(self._database, self, lambda tx: streams.withdraw(tx, self._held(tx), step))
            self._steps.discard(step)

    def withdraw_failed(self, *, everything: bool) -> None:
        """Withdraw stream items that a failed function published between its steps, and ignore errors.

        If `everything` is false, only the items since the last stored outcome are withdrawn.
        """
        if self.may_have(streams.BETWEEN_STEPS):
            with suppress(EngineError):
                if everything:
                    self.withdraw(streams.BETWEEN_STEPS)
                else:
                    self.write()
                    self._database.write(lambda tx: streams.withdraw_after_last_step(tx, self._held(tx)))

    def _held(self, tx: Transaction) -> str:
        return require_held(tx, self.holder.run_id, self.holder.token).task_id


class _Writer:
    """Writes the buffered stream items of all runs on one store, on a background thread.

    While it is idle, it holds no reference to the store, so the store can be garbage-collected.
    """

    def __init__(self) -> None:
        self._due: dict[Outbox, None] = {}
        self._writing = Lock()
        self._starting = Lock()
        self._thread: threading.Thread | None = None
        self._is_running = False

    def notify(self, outbox: Outbox, database: Backend) -> None:
        with self._starting:
            self._due[outbox] = None
            if not self._is_running:
                self._thread = threading.Thread(
                    target=self._work, args=(database,), name="dura-streams", daemon=True
                )
                self._thread.start()
                self._is_running = True

    def wait(self, seconds: float) -> None:
        """Wait for the thread, which ends when no items are left."""
        with self._starting:
            thread = self._thread
        if thread is not None:
            thread.join(seconds)

    def write(self, database: Backend, needed: Outbox | None = None) -> None:
        """Write the buffered items of all runs.

        If another transaction has locked a task, its items normally stay buffered for a later write. `needed`
        is an outbox whose items must be written now, even if that means waiting for the lock.
        """
        with self._writing:
            if needed is None or needed.waiting:
                self._write(database, needed)

    def withdraw(self, database: Backend, outbox: Outbox, operation: Callable[[Transaction], None]) -> None:
        with self._writing:
            if outbox.waiting:
                self._write(database, outbox)
            database.write(operation)

    def _write(self, database: Backend, needed: Outbox | None) -> None:
        outboxes = {*self._due.copy(), *filter(None, [needed])}
        batches = {
            Batch(each.holder, each.waiting[:], each is needed, each.after): each
            for each in outboxes
            if each.waiting
        }
        numbers: dict[Batch, int | None] = {}
        try:
            if batches:
                database.write(streams.append_all, Appending(list(batches), numbers))
        except CommitUnknown:
            for batch, number in numbers.items():
                batches[batch].after = number
            raise
        for batch, number in numbers.items():
            each = batches[batch]
            each.after, each.is_lost = None, each.is_lost or number is None
            del each.waiting[: len(batch.items)]
        with self._starting:
            self._forget_empty()

    def _forget_empty(self) -> None:
        self._due = {each: None for each in self._due if each.waiting}

    def _work(self, database: Backend) -> None:
        try:
            while self._is_wanted(database):
                try:
                    self.write(database)
                except StoreError:
                    # The error can be dropped here. Each run writes its own items before it stores its next
                    # outcome, and handles any error there. This thread tries an outbox again when it gets a
                    # new item.
                    with self._starting:
                        self._due = {}
                    time.sleep(_ERROR_PAUSE)
                time.sleep(_PAUSE)
        except BaseException:
            self._is_running = False
            database.close()
            raise

    def _is_wanted(self, database: Backend) -> bool:
        """Whether any items are still buffered. If not, the writer thread's connection is closed and it must end."""
        if not self._due:
            database.close()
        with self._starting:
            self._is_running = bool(self._due)
            return self._is_running


_writers: Final[WeakKeyDictionary[Backend, _Writer]] = WeakKeyDictionary()
at_fork(after_in_child=_writers.clear)


def _writer_for(database: Backend) -> _Writer:
    if (writer := _writers.get(database)) is None:
        writer = _writers.setdefault(database, _Writer())
        database.call_at_pool_end(partial(writer.wait, _POOL_END_SECONDS))
    return writer


@atexit.register
def _wait_at_exit() -> None:
    """Wait briefly for the writer threads at exit, so that they close the store and leave no WAL file behind."""
    for writer in list(_writers.values()):
        writer.wait(_EXIT_SECONDS)
