"""A store with two engines, whose threads can be switched at chosen points, and whose contents are restored before each run.

The engines yield to the scheduler where threads of a process, or processes that compete for SQLite's lock, can affect each other: before
and after each read, before each write, in the write queue, when a leader takes followers, before each operation in a transaction, and
before and after the commit. Everything that blocks a thread is replaced by a `Gate` of the scheduler: its request in the queue, the signal
that idle workers wait for, and SQLite's write lock. `statements` has the yield points on a server.
"""

import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dura import DurableEngine
from dura.db import backend, write_queue
from dura.db.concurrency import work_signal
from dura.db.concurrency.work_signal import WorkSignal, _Waiter
from dura.db.sqlite import database
from dura.db.sqlite.database import Database
from dura.db.sqlite.guards.wal_checkpoint import WriteAheadLog
from dura.db.tables import task_counters
from dura.db.transaction import DueCheckTimer
from dura.db.write_queue import WriteQueue, WriteRequest
from dura.store.claim_state import engine_calls, held_claim
from dura.store.claim_state.held_claim import Claim
from dura.store.maintenance import delete_in_batches, integrity_check
from simulations.interleavings.scheduler import Gate, Scheduler
from support.stores import contents
from support.stores.clocks import ManualClock
from support.stores.sidecars import files_in
from support.stores.stores import Address, plain


class Stage:
    """A store, two engines on it, and the threads that play."""

    def __init__(self, path: Address, monkeypatch: pytest.MonkeyPatch, *, largest_batch: int) -> None:
        self.path = path
        self.on_server = isinstance(path, str)
        if self.on_server:
            path = f"{path}&options=-cdeadlock_timeout%3D1ms"
        self.clock = ManualClock()
        self.scheduler = Scheduler(4)
        self.engines = [
            DurableEngine(path, clock=self.clock, synchronous="NORMAL", busy_timeout_ms=20_000)
            for _ in range(2)
        ]
        """They have a write queue each, as if they were of two processes."""
        self._opened = ExitStack()
        if self.on_server:
            self.other = self._opened.enter_context(plain(path))
            self.other.execute("SET jit = off")
        else:
            self.other = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
            self._opened.callback(self.other.close)
            self.other.execute("PRAGMA synchronous=OFF")
        self.signals: list[WorkSignal] = []
        """What the idle workers of each engine wait for, while there are any."""
        self.idle_workers_end = False
        self.claims: dict[str, Claim] = {}
        """What handlers know of their claims, by the run or the worker."""
        self._lock = Gate(self.scheduler, "SQLite's lock", held=False)
        self._hurries = False
        self._seconds = self._waited = 0.0
        self._empty = self.keep()
        monkeypatch.setattr(write_queue, "_MAX_BATCH_OPERATIONS", largest_batch)
        self._put_yield_points(monkeypatch)
        self._stop_watches(monkeypatch)

    def end(self) -> None:
        """Leave nothing behind."""

        def close() -> None:
            for engine in self.engines:
                engine.close()

        self.scheduler.play([close] * 4, "end")
        self.scheduler.end()
        close()
        self._opened.close()
        if isinstance(self.path, Path):
            assert files_in(self.path.parent) == [self.path.name]

    def clear(self) -> None:
        """Empty the store, on the first day."""
        self.clock.moment = ManualClock().moment
        self.restore(self._empty)

    def keep(self) -> contents.Rows:
        """Every row of the store, to begin with again and again."""
        return contents.keep(self.other)

    def restore(self, kept: contents.Rows) -> None:
        """Make the store what it was, ids and all."""
        contents.restore(self.other, kept)
        self.claims.clear()
        for engine in self.engines:
            # As if nobody had looked for what is due yet, or had waited in the queue.
            engine.database.due_timer = DueCheckTimer()
            vars(engine.database._queue).update(vars(WriteQueue()))

    @contextmanager
    def pools(self) -> Iterator[None]:
        """Let each engine have idle workers, inside the block."""
        self.idle_workers_end = False
        for engine in self.engines:
            self.signals.append(WorkSignal())
            engine.database.work_signals.append(self.signals[-1])
        try:
            yield
        finally:
            for engine in self.engines:
                engine.database.work_signals.clear()
            self.signals.clear()

    def play(
        self,
        calls: Sequence[Callable[[], object]],
        seed: str,
        *,
        quiet: Callable[[], str | None] | None = None,
    ) -> None:
        """Let the calls meet."""
        self._hurries = Random(f"{seed} hurries").random() < 0.2
        self.scheduler.play(calls, seed, quiet=quiet)

    def _put_yield_points(self, patch: pytest.MonkeyPatch) -> None:
        give_way, scheduler = self.scheduler.give_way, self.scheduler

        class Patience(Gate):
            """The gate of a request in the queue. Who has waited for it in vain has waited for long."""

            def acquire(_, blocking: bool = True, timeout: float = -1) -> bool:  # noqa: N805
                opened = super().acquire(blocking, timeout)
                if not opened:
                    self._waited += 30
                return opened

        class ScheduledRequest(WriteRequest[Any]):
            __slots__ = ()

            def __init__(self, *about: Any, **options: Any) -> None:
                super().__init__(*about, **options)
                if scheduler.plays():
                    self.woken = Patience(scheduler, "its turn", held=True)  # type: ignore[assignment]

        class ScheduledWaiter(_Waiter):
            __slots__ = ()

            def __init__(self, lane: int | None, until: float) -> None:
                super().__init__(lane, until)
                self.woken = Gate(scheduler, "work", held=True)  # type: ignore[assignment]

        def before(owner: Any, name: str, where: str, *, after: str | None = None) -> None:
            original = getattr(owner, name)

            def giving_way(*about: Any, **options: Any) -> Any:
                give_way(where)
                result = original(*about, **options)
                if after is not None:
                    give_way(after)
                return result

            patch.setattr(owner, name, giving_way)

        for module in (backend, database):
            patch.setattr(module, "WriteRequest", ScheduledRequest)
        patch.setattr(work_signal, "_Waiter", ScheduledWaiter)
        before(WriteQueue, "wait", "queues")
        before(WriteQueue, "take_followers", "takes followers")
        before(WriteQueue, "leave", "leaves", after="has left")
        before(type(self.engines[0].database), "read", "reads", after="has read")
        before(backend.Backend, "write", "writes")
        if self.on_server:
            from simulations.interleavings.statements import yield_at_statements

            before(type(self.engines[0].database), "read_without_snapshot", "reads", after="has read")
            yield_at_statements(patch, scheduler, self.other)
            # When a connection drops its plans depends on all earlier plays, and would add a yield point to one of them.
            patch.setattr("dura.db.postgres.binding.Prepared.has_expired", lambda _: False)
            return

        commit_batch, lock = Database._commit_batch, self._lock
        begin, block, in_block = Database._begin, Database.transaction, threading.local()

        @contextmanager
        def block_under_the_lock(self: Database) -> Iterator[Any]:
            try:
                with ExitStack() as in_block.held, block(self) as tx:
                    yield tx
            finally:
                del in_block.held

        def begin_under_the_lock(self: Database, *about: Any, checkpoint: bool = True) -> Any:
            # After a checkpoint, `_begin` calls itself with the lock held.
            if checkpoint and hasattr(in_block, "held"):
                in_block.held.enter_context(lock)
            return begin(self, *about, checkpoint=checkpoint)

        def commit_under_the_lock(self: Database, batch: Any) -> None:
            give_way("leads")
            with lock:
                commit_batch(self, batch)

        patch.setattr(Database, "_commit_batch", commit_under_the_lock)
        patch.setattr(Database, "transaction", block_under_the_lock)
        patch.setattr(Database, "_begin", begin_under_the_lock)
        before(Database, "_commit", "commits", after="has committed")
        before(database, "run_group", "operates")

    def _stop_watches(self, patch: pytest.MonkeyPatch) -> None:
        """Let no play depend on how fast the machine is."""
        patch.setattr(database, "monotonic", self._monotonic)
        patch.setattr(write_queue, "monotonic", lambda: self._waited)
        patch.setattr(held_claim, "monotonic", lambda: 0.0)
        patch.setattr(engine_calls, "monotonic", lambda: 0.0)
        # When the log is looked at depends on the machine's clock, and its size on earlier plays.
        patch.setattr(WriteAheadLog, "is_full", lambda _: self.scheduler.chance.random() < 0.005)
        rest: Callable[[float], None] = lambda _: self.scheduler.give_way("rests")  # noqa: E731
        patch.setattr(delete_in_batches, "sleep", rest)

    def _monotonic(self) -> float:
        """The time by which a leader ends its batch: it stands still, or is over now and then."""
        if self._hurries and self.scheduler.chance.random() < 0.5:
            self._seconds += 1
        return self._seconds


def exceptions(connection: sqlite3.Connection) -> list[object]:
    """What `check` would find, short of SQLite's own look through the whole file."""
    return [*integrity_check.exceptions(connection), *task_counters.wrong(connection)]
