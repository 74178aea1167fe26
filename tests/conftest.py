"""Fixtures for all tests of the engine: a clock that only the test moves, and a store in a real file."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from counts import Count, Counts, counter
from dura import ClaimedTask, DurableEngine
from dura.address import is_server
from dura.store.core.write_queue import WriteQueue, WriteRequest
from dura.store.queries.read_transaction import ReadTransaction
from dura.store.sqlite.database import Database

if TYPE_CHECKING:
    from postgres.server import LocalServer


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--postgres", action="store_true", help="run the tests that take a store on PostgreSQL")
    parser.addoption("--hosted", action="store_true", help="the same, on a server that is like a hosted one")
    parser.addoption("--counts", metavar="FILE", help="add what the tests counted to what this file holds")


def pytest_configure(config: pytest.Config) -> None:
    config.option.postgres |= config.option.hosted
    # Its assertions are to say what they compared, as those in tests do, whoever imports it first.
    pytest.register_assert_rewrite("model")
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # A shell's background job ignores Ctrl-C, and so would every program that a test starts.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # However busy the machine is, no look at a store is cut short; tests about that have watches of their own.
    ReadTransaction.__init__.__defaults__ = (60.0,)
    # Nor has an example to be found or tried in time, and but for a soak they are the same each time.
    hypothesis.settings.register_profile(
        "steady",
        deadline=None,
        derandomize="DURA_TEST_SOAK" not in os.environ,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
    )
    hypothesis.settings.load_profile("steady")
    if "DURA_TEST_SOAK" not in os.environ:
        # It would parse all modules that this process happens to have loaded, and draw their constants too.
        pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda _: False)
    if (file := config.getoption("--counts")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Counts(Path(file)))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`tests/sqlite` is about files, and `tests/postgres` about servers."""
    other = "sqlite" if config.getoption("--postgres") else "postgres"
    return collection_path == Path(__file__).with_name(other) or None


def _runs_on_postgres(item: pytest.Item) -> bool:
    takes_a_store = "server" in getattr(item, "fixturenames", ()) and not item.get_closest_marker("sqlite")
    return takes_a_store or item.path.parent.name == "postgres"


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--postgres"):
        items[:] = filter(_runs_on_postgres, items)
    if not config.getoption("--hosted"):
        items[:] = [item for item in items if not item.get_closest_marker("hosted")]
    if os.geteuid() != 0:
        for item in items:
            if item.get_closest_marker("root"):
                item.add_marker(pytest.mark.skip(reason="only root can become another user"))


def pytest_collection_finish() -> None:
    # The garbage collector would spend a fifteenth of the time, mostly on the collected tests and their modules.
    gc.freeze()
    gc.set_threshold(100_000)


R = TypeVar("R")

Address = Path | str
"""A store's file, or with `--postgres` its URL."""


class ManualClock:
    """A clock that stands still until it is told to move, in either direction."""

    def __init__(self) -> None:
        self.moment = datetime(2026, 1, 1, tzinfo=UTC)

    def __call__(self) -> datetime:
        return self.moment

    def advance(self, seconds: float) -> None:
        self.moment += timedelta(seconds=seconds)


@pytest.fixture
def count(record_property: Callable[[str, object], None]) -> Count:
    """Says how often something was tried, for docs/reliability.md."""
    return counter(record_property)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture(scope="session")
def server(request: pytest.FixtureRequest) -> Iterator[LocalServer | None]:
    """With `--postgres`, a server for this process of pytest. Only tests that use it, at least through other fixtures, run then."""
    if not request.config.getoption("--postgres"):
        yield None
        return
    if request.config.getoption("--hosted"):
        from postgres.hosted import HostedServer

        with HostedServer(fsync="off", autovacuum="off") as hosted:
            yield hosted
        return
    from postgres.kept_sessions import kept_sessions
    from postgres.server import LocalServer

    with LocalServer(fsync="off", autovacuum="off") as started, kept_sessions.shared():
        yield started


@pytest.fixture
def path(tmp_path: Path, server: LocalServer | None, request: pytest.FixtureRequest) -> Address:
    """The address of a store that does not exist yet."""
    if server is None:
        return tmp_path / "store.db"
    from postgres.hosted import POOLED

    address = server.new_address()
    return address.replace(POOLED, "") if request.node.get_closest_marker("session") else address


@pytest.fixture(scope="session")
def empty_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A store to copy, which is quicker than to make one."""
    path = tmp_path_factory.mktemp("empty") / "store.db"
    DurableEngine(path).close()
    return path


NewStore = Callable[[], AbstractContextManager[object]]


@pytest.fixture
def new_store(path: Address, empty_store: Path, server: LocalServer | None) -> NewStore:
    """Puts an empty store at `path`, for a block."""
    if server is None:
        return lambda: nullcontext(shutil.copyfile(empty_store, path))
    return lambda: server.empty_store(str(path))


@pytest.fixture
def engine(path: Address, clock: ManualClock, new_store: NewStore) -> Iterator[DurableEngine]:
    """An engine on a new store, which does not wait for the disk; the store is checked at the end."""
    with new_store():
        engine = DurableEngine(path, clock=clock, synchronous="NORMAL")
        yield engine
        assert engine.check() == ()
        engine.close()


@pytest.fixture
def store(path: Address) -> Iterator[DurableEngine]:
    """An engine on the machine's clock; the store is checked at the end."""
    engine = DurableEngine(path)
    yield engine
    assert engine.check() == ()
    engine.close()


def rounds(path: Address, usual: int) -> int:
    """How often to try something: less often on a server, where each try takes longer, except in a soak."""
    return usual // 5 if is_server(str(path)) and "DURA_TEST_SOAK" not in os.environ else usual


def wait_until(condition: Callable[[], object], *, within: float = 60.0) -> None:
    """Wait for a fact, not for a time; give up with an error."""
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true in time"
        time.sleep(0.01)


def with_own_disks(program: Path, folder: Path, *, within: float) -> str:
    """Run a program that mounts disks in the folder, for `within` seconds at most. Returns what it prints."""
    if shutil.which("unshare") is None or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("a disk of our own takes a mount namespace, which this system does not grant")
    done = subprocess.run(
        ["unshare", "-rm", sys.executable, str(program), str(folder)],
        check=False, capture_output=True, text=True, timeout=within,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


def can_be_told_to_end(pid: int) -> bool:
    """Whether a program catches SIGTERM, as one does whose pool runs: one that has just been started would die of it."""
    with suppress(OSError):
        status = Path(f"/proc/{pid}/status").read_text()
        caught = int(status.partition("SigCgt:")[2].split()[0], 16)
        return bool(caught & 1 << signal.SIGTERM - 1)
    return False


def claim(engine: DurableEngine, **wanted: Any) -> ClaimedTask:
    """Claim the best run, which has to be there."""
    task = engine.claim_task(**{"worker_id": "w1", **wanted})
    assert task is not None, "nothing to claim"
    return task


def started(engine: DurableEngine, *, lease: float = 60, **spawn: Any) -> ClaimedTask:
    """Spawn a task and claim it; nothing else may be claimable."""
    ref = engine.spawn_task(**{"name": "job", "params": None, **spawn})
    task = claim(engine, timeout_secs=lease)
    assert task.run_id == ref.run_id, "another run was claimable"
    return task


def at_once(engine: DurableEngine, call: Callable[[], R]) -> R:
    """Make all engine calls of `call` in one transaction: thousands of them are then quick."""
    result: list[R] = []
    engine.update_state(namespace="test", key="at once", fn=lambda _: result.append(call()))
    return result[0]


@contextmanager
def plain(path: Address, *, any_thread: bool = False) -> Iterator[sqlite3.Connection]:
    """A connection in autocommit mode: what anyone else may do to a store."""
    if is_server(str(path)):
        from postgres.server import plain_connection

        with plain_connection(str(path)) as opened:
            yield opened
        return
    connection = sqlite3.connect(path, isolation_level=None, timeout=60, check_same_thread=not any_thread)
    try:
        yield connection
    finally:
        connection.close()


def driver_of(path: Address) -> Any:
    """The module `sqlite3` or `psycopg`."""
    return import_module("psycopg") if is_server(str(path)) else sqlite3


def own_connection(path: Address, **options: Any) -> Any:
    """A connection of the application to the database of a store."""
    return driver_of(path).connect(str(path).partition("&schema=")[0], **options)


def lock_out(path: Address) -> ExitStack:
    """Keep everybody from writing until the result is closed, by any thread."""
    lock = ExitStack()
    lock.enter_context(plain(path, any_thread=True)).execute("BEGIN IMMEDIATE")
    return lock


@contextmanager
def refusing(path: Address, table: str, condition: str) -> Iterator[None]:
    """Inside the block, the database refuses to write a row of a table if a condition about `NEW` holds."""
    if is_server(str(path)):
        rows(
            path,
            f"ALTER TABLE {table} ADD CONSTRAINT in_the_way CHECK (NOT ({condition.replace('NEW.', '')})) NOT VALID",
        )
        undo = [f"ALTER TABLE {table} DROP CONSTRAINT in_the_way"]
    else:
        undo = []
        for change in ("INSERT", "UPDATE"):
            rows(
                path,
                f"CREATE TRIGGER no_{change} BEFORE {change} ON {table} WHEN {condition} BEGIN SELECT RAISE(ABORT, 'in_the_way'); END",
            )
            undo.append(f"DROP TRIGGER no_{change}")
    try:
        yield
    finally:
        for statement in undo:
            rows(path, statement)


@contextmanager
def queueing(engine: DurableEngine) -> Iterator[WriteQueue]:
    """Writes of other threads gather in the engine's queue until the block ends."""
    queue, leader = engine.database._queue, WriteRequest[object](id)
    assert queue.join(leader)
    try:
        yield queue
    finally:
        queue.leave(leader)


def files_beside(path: Address) -> list[str]:
    """The other files in the folder of a store; none for a server."""
    return [file.name for file in path.parent.iterdir() if file != path] if isinstance(path, Path) else []


def _briefly(path: Address) -> AbstractContextManager[sqlite3.Connection]:
    if is_server(str(path)):
        from postgres.server import warm_connection

        return warm_connection(str(path))
    return plain(path)


def rows(path: Address, sql: str, *values: object) -> list[tuple[Any, ...]]:
    """What a statement finds in the file, read beside the engine."""
    with _briefly(path) as connection:
        return connection.execute(sql, values).fetchall()


TABLES = ("tasks", "runs", "checkpoints", "events", "waits", "state", "step_attempts")


def dump(path: Address) -> dict[str, list[tuple[Any, ...]]]:
    """Every row of the tables, to compare before and after. An older file lacks some of them."""
    with _briefly(path) as connection:
        return {
            table: connection.execute(f"SELECT rowid, * FROM {table} ORDER BY 1").fetchall()
            for table in TABLES
            if is_server(str(path)) or connection.execute(f"PRAGMA table_info({table})").fetchall()
        }


def trace(engine: DurableEngine, note: Callable[[str], object] | None, *, writer: bool = True) -> None:
    """Let `note` be told of every statement that this thread's calls execute; None ends it.

    `writer`: also of those on the connection that writes to a file. Reaching it invalidates all step caches.
    """
    if is_server(engine.db_path):
        from postgres.server import trace_connection

        # A thread that is alone always gets the same connection.
        engine.database.read(lambda connection: trace_connection(connection, note))
        return
    file_of(engine).read(lambda connection: connection.set_trace_callback(note))
    if writer:
        engine.database.write(lambda tx: cast("sqlite3.Connection", tx.connection).set_trace_callback(note))


def commits(engine: DurableEngine) -> object:
    """A value that changes when another connection changes the store."""
    sql = "SELECT pg_current_snapshot()::text" if is_server(engine.db_path) else "PRAGMA data_version"
    return engine.database.read(lambda connection: connection.execute(sql).fetchone())


def file_of(engine: DurableEngine) -> Database:
    """The database of an engine on a file."""
    assert isinstance(engine.database, Database)
    return engine.database
