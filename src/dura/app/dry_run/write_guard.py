"""Keeps a dry run from changing any store.

A dry run skips steps, but it does execute the application's code between them, and that code may spawn tasks
or write through any `Dura`. This module gives such code read-only engines, which raise `WriteRefused`. It
also finds the tasks to replay.
"""

from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, nullcontext
from functools import cache
from os.path import realpath
from typing import cast

from dura import filters
from dura.app.application import Dura
from dura.app.definitions import store_override
from dura.app.definitions.store_override import Provider, WaitsForTasks
from dura.base.argument_checks import check_path, check_text
from dura.base.clock import Clock
from dura.base.runtime.locks import RLock
from dura.base.states import TERMINAL
from dura.base.store_address import is_server
from dura.db.connection import batches
from dura.engine import DurableEngine
from dura.monitor.lists.tasks.filter_and_page import find_tasks, ids_to_replay
from dura.monitor.lists.tasks.tasks import Caches
from dura.records import TaskRow
from dura.records.monitor.redact_records import redacted
from dura.redaction import Redaction
from dura.store.queries.read_only_backend import ReadOnlyDatabase, WriteRefused

__all__ = [
    "TaskFinder",
    "WaitRefused",
    "WriteRefused",
    "needs_upgrade",
    "process_reading_only",
    "read_only_engine",
    "reading_only",
    "task_ids",
]


class WaitRefused(WriteRefused):
    """Raised in a dry run when code waits for an unfinished task without using its context."""


def read_only_engine(address: str, clock: Clock | None = None) -> DurableEngine:
    """Return an engine that raises `WriteRefused` for every write. Any thread may use it; close it afterwards.

    A store of an older format is copied now, and later changes to it are not seen.

    Raises:
        StoreError: The store does not exist, or cannot be read.
    """
    engine = _unopened(address, clock)
    engine.database.read(lambda _: None)
    return engine


def needs_upgrade(engine: DurableEngine) -> bool:
    """Whether the store of a `read_only_engine` has an older format."""
    return cast("ReadOnlyDatabase", engine.database).is_outdated()


@contextmanager
def reading_only(app: Dura, engine: DurableEngine) -> Iterator[None]:
    """Make all applications read-only for the current `contextvars` context and its copies.

    `app`, and every application that shares its store, uses `engine`. Any other application gets a read-only
    engine on its own store.
    """
    is_for_process = any(isinstance(each, _Isolation) for each in store_override.of_process)
    with (
        closing(_Isolation((app, engine))) as isolation,
        store_override.for_context(isolation),
        store_override.for_process(isolation) if is_for_process else nullcontext(),
    ):
        yield


@contextmanager
def process_reading_only() -> Iterator[None]:
    """Make every application and every new `DurableEngine` read-only, on all threads, during the block.

    Stores are not opened until their first read. A `reading_only` inside the block also applies to all
    threads.
    """
    # Keep a local reference: `dura replay` leaves this block at shutdown, when globals may be gone.
    stores, before = DurableEngine, DurableEngine._only_reads  # noqa: SLF001
    with closing(_Isolation(None)) as isolation, store_override.for_process(isolation):
        try:
            stores._only_reads = True  # noqa: SLF001
            yield
        finally:
            stores._only_reads = before  # noqa: SLF001


def task_ids(
    engine: DurableEngine,
    filter: str = "",  # noqa: A002
    redaction: Redaction | None = None,
) -> list[str]:
    """Return the ids of the unfinished tasks that match a filter.

    A filter on the state can also select tasks that have ended. `engine` must be a `read_only_engine`. The
    ids are a snapshot, so a task may have ended or been deleted by the time it is replayed.

    Raises:
        InvalidValue: The filter is invalid, or tests a parameter that `redaction` hides.
        StoreError: The store cannot be read.
    """
    conditions = filters.parse(check_text(filter, "filter"))
    database = cast("ReadOnlyDatabase", engine.database)
    sql, values = database.read_as_monitor(lambda tx: ids_to_replay(tx, conditions, redaction))
    return database.read(
        lambda connection: [row[0] for rows in batches(connection, sql, values) for row in rows]
    )


class TaskFinder:
    """Searches for tasks like `Monitor.find_tasks`, but also in a PostgreSQL store of an older format."""

    def __init__(self, address: str, redaction: Redaction | None) -> None:
        self._database = cast("ReadOnlyDatabase", read_only_engine(address).database)
        self._redaction = redaction
        self.path = self._database.path

    def find_tasks(self, part: str, limit: int) -> tuple[TaskRow, ...]:
        """Return up to `limit` tasks that match the search text `part`, as `Monitor.find_tasks` does."""
        found = self._database.read_as_monitor(lambda tx: find_tasks(tx, part, limit, Caches()))
        return found if self._redaction is None else redacted(found, self._redaction)

    def close(self) -> None:
        self._database.close()


def _unopened(address: str, clock: Clock | None) -> DurableEngine:
    return DurableEngine._read_only(check_path(address, "store"), clock)  # noqa: SLF001


def _place(path: str) -> str:
    """Return a store's canonical path or URL, to tell whether two applications share the store."""
    return path if is_server(path) else realpath(path)


class _Isolation(Provider):
    """A provider that gives each application a read-only engine.

    `given` is an application and its engine. Applications that share its store get that engine, and the
    others get a read-only engine on their own store.
    """

    def __init__(self, given: tuple[Dura, DurableEngine] | None) -> None:
        self._given = given
        self._place = cache(_place)
        self._lock = RLock()
        self._opened: dict[str, DurableEngine] = {}

    def engine_of(self, app: Dura) -> DurableEngine:
        if self._given and self._place(app.path) == self._place(self._given[0].path):
            return self._given[1]
        with self._lock:
            return self._own_store(app)

    def endings_of(self, app: Dura) -> WaitsForTasks:
        return _NoWaiting(app.engine)

    def close(self) -> None:
        for engine in list(self._opened.values()):
            engine.close()

    def _own_store(self, app: Dura) -> DurableEngine:
        # Ask the application's current engine for its address: a sandbox may have replaced the one at
        # `app.path`.
        sandbox = store_override.of_sandbox()
        engine = sandbox.engine_of(app) if sandbox else app._engine  # noqa: SLF001
        own = (engine or DurableEngine._read_only(app.path, None)).database  # noqa: SLF001
        if own.address not in self._opened:
            self._opened[own.address] = _unopened(own.address, own.options["clock"])
        return self._opened[own.address]


class _NoWaiting:
    def __init__(self, engine: DurableEngine) -> None:
        self._engine = engine

    def future(self, task_id: str, _after: int | None = None, /) -> Future[None]:
        future: Future[None] = Future()
        if self._engine.get_task(task_id).state in TERMINAL:
            future.set_result(None)
        else:
            future.set_exception(WaitRefused(f"task {task_id} has not ended, and a dry run does not wait."))
        return future
