"""A store with two engines, whose threads can be switched at chosen points, and whose contents are restored before each run.

The engines yield to the scheduler where threads of a process, or processes that compete for SQLite's lock, can affect each other: before
and after each read, before each write, in the write queue, when a leader takes followers, before each operation in a transaction, and
before and after the commit. Everything that blocks a thread is replaced by a `Gate` of the scheduler: its request in the queue, the signal
that idle workers wait for, and SQLite's write lock.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from conftest import TABLES, ManualClock
from dura import DurableEngine
from dura.current import CurrentClaim
from dura.engine import maintenance
from dura.store import claim, counts, invariants, transaction, work_signal
from dura.store.sqlite import database
from dura.store.sqlite.database import Database
from dura.store.transaction import DueCheckTimer, WriteQueue, WriteRequest
from dura.store.work_signal import WorkSignal, _Waiter
from interleavings.scheduler import Gate, Scheduler

Rows = dict[str, list[tuple[Any, ...]]]

_TABLES = (*TABLES, "failure_counts")


class Stage:
    """A store, two engines on it, and the threads that play."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, *, largest_batch: int) -> None:
        self.path = folder / "store.db"
        self.clock = ManualClock()
        self.scheduler = Scheduler(4)
        self.engines = [
            DurableEngine(self.path, clock=self.clock, synchronous="NORMAL", busy_timeout_ms=20_000)
            for _ in range(2)
        ]
        """They have a write queue each, as if they were of two processes."""
        self.other = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        self.other.execute("PRAGMA synchronous=OFF")
        self.signals: list[WorkSignal] = []
        """What the idle workers of each engine wait for, while there are any."""
        self.idle_workers_end = False
        self.claims: dict[str, CurrentClaim] = {}
        """What handlers know of their claims, by the run or the worker."""
        self._lock = Gate(self.scheduler, "SQLite's lock", held=False)
        self._hurries = False
        self._seconds = self._waited = 0.0
        self._inserts = {table: self._insert(table) for table in _TABLES}
        self._empty = self.keep()
        monkeypatch.setattr(transaction, "_LARGEST_BATCH", largest_batch)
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
        self.other.close()
        assert [file.name for file in self.path.parent.iterdir()] == [self.path.name]

    def clear(self) -> None:
        """Empty the store, on the first day."""
        self.clock.moment = ManualClock().moment
        self.restore(self._empty)

    def keep(self) -> Rows:
        """Every row of the store, to begin with again and again."""
        return {
            table: self.other.execute(f"SELECT rowid, * FROM {table} ORDER BY rowid").fetchall()
            for table in _TABLES
        }

    def restore(self, kept: Rows) -> None:
        """Make the store what it was, ids and all."""
        self.other.execute("BEGIN IMMEDIATE")
        # The rows of the table `state` last: triggers count in it what happens to the others.
        for table in _TABLES:
            self.other.execute(f"DELETE FROM {table}")
        for table, rows in kept.items():
            if table == "state":
                self.other.execute("DELETE FROM state")
            self.other.executemany(self._inserts[table], rows)
        self.other.execute("COMMIT")
        self.claims.clear()
        for engine in self.engines:
            # As if nobody had looked for what is due yet, or had waited in the queue.
            engine.database.due_timer = DueCheckTimer()
            vars(engine.database._queue).update(vars(WriteQueue()))

    def _insert(self, table: str) -> str:
        columns = [name for (name,) in self.other.execute("SELECT name FROM pragma_table_info(?)", (table,))]
        return f"INSERT INTO {table} (rowid, {', '.join(columns)}) VALUES (?{', ?' * len(columns)})"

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

        commit_batch, lock = Database._commit_batch, self._lock
        begin, block, in_block = Database._begin, Database.transaction, threading.local()

        @contextmanager
        def block_under_the_lock(self: Database) -> Iterator[Any]:
            try:
                with ExitStack() as in_block.held, block(self) as tx:
                    yield tx
            finally:
                del in_block.held

        def begin_under_the_lock(self: Database, *about: Any) -> Any:
            if hasattr(in_block, "held"):
                in_block.held.enter_context(lock)
            return begin(self, *about)

        def commit_under_the_lock(self: Database, batch: Any) -> None:
            give_way("leads")
            with lock:
                commit_batch(self, batch)

        patch.setattr(database, "WriteRequest", ScheduledRequest)
        patch.setattr(work_signal, "_Waiter", ScheduledWaiter)
        patch.setattr(Database, "_commit_batch", commit_under_the_lock)
        patch.setattr(Database, "transaction", block_under_the_lock)
        patch.setattr(Database, "_begin", begin_under_the_lock)
        before(Database, "_commit", "commits", after="has committed")
        before(database, "_run", "operates")
        before(WriteQueue, "wait", "queues")
        before(WriteQueue, "take_followers", "takes followers")
        before(WriteQueue, "leave", "leaves", after="has left")
        before(Database, "read", "reads", after="has read")
        for name in ("write", "write_together"):
            before(Database, name, "writes")

    def _stop_watches(self, patch: pytest.MonkeyPatch) -> None:
        """Let no play depend on how fast the machine is."""
        patch.setattr(database, "monotonic", self._monotonic)
        patch.setattr(transaction, "monotonic", lambda: self._waited)
        patch.setattr(claim, "monotonic", lambda: 0.0)
        rest: Callable[[float], None] = lambda _: self.scheduler.give_way("rests")  # noqa: E731
        patch.setattr(maintenance, "sleep", rest)

    def _monotonic(self) -> float:
        """The time by which a leader ends its batch: it stands still, or is over now and then."""
        if self._hurries and self.scheduler.chance.random() < 0.5:
            self._seconds += 1
        return self._seconds


def exceptions(connection: sqlite3.Connection) -> list[object]:
    """What `check` would find, short of SQLite's own look through the whole file."""
    return [*invariants.exceptions(connection), *counts.wrong(connection)]
