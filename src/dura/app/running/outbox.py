"""What runs publish. Items wait in memory, and one thread writes those of all runs together.

The first item is written at once, and later ones after short pauses, so a token costs no commit of its own. A run writes its items before
any outcome, so a step that has finished has all of them.
"""

from __future__ import annotations

import atexit
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from dura.app.running.claimed import ClaimedStore
from dura.errors import CommitUnknown, EngineError, LeaseLost, StoreError
from dura.locks import Lock
from dura.store.core.backend import Backend
from dura.store.core.transaction import Transaction
from dura.store.operations.steps import streams
from dura.store.operations.steps.streams import Appending, Batch, NewItem
from dura.system.forks import at_fork

_PAUSE: Final = 0.02
"""Seconds between two writes, which leaves the write lock to others."""

_ERROR_PAUSE: Final = 0.5

_POOL_END_SECONDS: Final = 5.0
_EXIT_SECONDS: Final = 1.0
"""How long the end of a pool, and that of the process, wait for the thread."""

_MOST_WAITING: Final = 10_000
"""Items of one run. Beyond that, `publish` waits for the store."""


class Outbox:
    """The items of one run. Any thread may call it. Unless a method says otherwise, errors have the effect of `ClaimedStore.write`."""

    def __init__(self, store: ClaimedStore) -> None:
        self.holder = store.holder
        self.waiting: list[NewItem] = []
        self.after: int | None = None
        """The number before the first waiting item, if a write of it may have been committed."""
        self.is_lost = False
        """Whether items were dropped, because the claim had ended."""
        self._store, self._database = store, store.engine.database
        self._had_items = store.replay.history.published is not None
        self._steps: set[str] = set()
        """The steps that have published in this run."""
        self._writer = _writer_for(self._database)

    def publish(self, item: NewItem) -> None:
        """Publish an item soon. It only waits for the store if very many do."""
        self._steps.add(item.step)
        self.waiting.append(item)
        self._writer.notify(self, self._database)
        if len(self.waiting) >= _MOST_WAITING:
            self._store.guarded(self.write)

    def write(self) -> None:
        """Write the waiting items. Errors are raised as they are.

        Raises:
            LeaseLost: Some were dropped. A step's result must not be stored then, or nobody would publish them again.
        """
        if self.waiting:
            self._writer.write(self._database, self)
        if self.is_lost:
            raise LeaseLost(
                f"the worker lost its claim on run {self.holder.run_id} before the published stream items "
                "were stored"
            )

    def flush(self) -> None:
        """Write the waiting items, insisting."""
        self._store.guarded(self._store.insisting, streams.BETWEEN_STEPS, self.write)

    def try_to_flush(self) -> None:
        """Write the waiting items once, ignoring errors. If the task goes on, its replay publishes them."""
        with suppress(EngineError):
            self.write()

    def may_have(self, step: str) -> bool:
        """Whether a step may have items, without asking the store."""
        return self._had_items or step in self._steps

    def withdraw(self, step: str) -> None:
        """Withdraw what a step has published."""
        self._store.guarded(self._withdraw, step)

    def withdraw_failed(self, *, everything: bool) -> None:
        """Withdraw what a function that has failed has published between its steps, or only since the last outcome. Errors are ignored."""
        if self.may_have(streams.BETWEEN_STEPS):
            with suppress(EngineError):
                if everything:
                    self._withdraw(streams.BETWEEN_STEPS)
                else:
                    self.write()
                    self._database.write(
                        lambda tx: streams.withdraw_after_last_step(tx, self._store.held(tx))
                    )

    def _withdraw(self, step: str) -> None:
        store = self._store

        def operation(tx: Transaction) -> None:
            streams.withdraw(tx, store.held(tx), step)

        if step in self._steps or (
            self._had_items
            and self._database.read(partial(streams.has_published, task_id=store.task_id, step=step))
        ):
            self._writer.withdraw(self._database, self, operation)
            self._steps.discard(step)


class _Writer:
    """Writes the items of all runs on one store. It does not keep the store from being freed while it is idle."""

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
        """Write all waiting items. Those of tasks that another transaction has locked stay, unless they are `needed`."""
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
                database.write_together(streams.append_all, Appending(list(batches), numbers))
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
                    # The runs meet the error before their next outcomes, and deal with it. Their next items bring them back.
                    with self._starting:
                        self._due = {}
                    time.sleep(_ERROR_PAUSE)
                time.sleep(_PAUSE)
        except BaseException:
            self._is_running = False
            database.close()
            raise

    def _is_wanted(self, database: Backend) -> bool:
        """Whether items wait. If not, the thread ends."""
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
        database.at_pool_end.append(partial(writer.wait, _POOL_END_SECONDS))
    return writer


@atexit.register
def _wait_at_exit() -> None:
    """A thread that is still writing would keep its store open, whose log would stay behind."""
    for writer in list(_writers.values()):
        writer.wait(_EXIT_SECONDS)
