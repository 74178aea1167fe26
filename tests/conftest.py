"""Fixtures for all tests of the engine: a clock that only the test moves, and a store in a real file."""

import gc
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import nullcontext
from pathlib import Path
from random import Random
from typing import Any

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from dura import DurableEngine
from dura.app.definitions.step_options import retry_delay
from support.processes.open_files import OpenFiles
from support.processes.sqlite_limits import use_default_limits
from support.runner.cpu_time import CpuTime
from support.runner.distribution import Scheduler
from support.runner.hanging import Hanging
from support.runner.marks import cannot_match, combined, usual_expression
from support.runner.searching import SOAK, SOAK_SEED
from support.stores.clocks import ManualClock
from support.stores.counts import Count, Counts, counter
from support.stores.stores import Address, NewStore, rows
lazy from support.postgres.server import LocalServer

_TESTS = Path(__file__).parent
_EARLIER_THREADS = pytest.StashKey[list[threading.Thread]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--postgres", action="store_true", help="run the tests that take a store on PostgreSQL")
    parser.addoption("--hosted", action="store_true", help="the same, on a server that is like a hosted one")
    parser.addoption(
        "--borrowed-loop",
        choices=("asyncio", "uvloop"),
        help="run async tasks on a borrowed loop of this library, as `aworkers` does",
    )
    parser.addoption(
        "--hung-after",
        type=float,
        metavar="SECONDS",
        help="end a test after this time (120 in the core, else 1800)",
    )
    parser.addoption(
        "--until", type=float, metavar="TIME", help="skip the tests that have not begun by this Unix time"
    )
    parser.addoption("--counts", metavar="FILE", help="add what the tests counted to what this file holds")
    parser.addoption("--cpu-time", metavar="TITLE", help="print the CPU time of each folder of tests")


def pytest_configure(config: pytest.Config) -> None:
    config.option.postgres |= config.option.hosted
    config.option.markexpr = config.option.markexpr or usual_expression(config.args)
    # Their assertions are to say what they compared, as those in tests do, whoever imports them first.
    pytest.register_assert_rewrite(
        "simulations.reference_model",
        "tui.support.stored",
        "tui.snapshots.story_viewer",
        "workers.forks_and_libraries.forking_runs",
        "workers.leases.takeover_cases",
    )
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # A shell's background job ignores Ctrl-C, and so would every program that a test starts.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ.pop("COLORFGBG", None)  # It would choose the monitor's theme.
    # Screens show local time, here and in the programs that tests start.
    os.environ["TZ"] = "UTC"
    if sys.platform != "win32":
        time.tzset()
    use_default_limits()
    # However busy the machine is, no look at a store is cut short; tests about that have watches of their own.
    pytest.MonkeyPatch().setattr("dura.db.read_transaction.PART_SECONDS", 60.0)
    # The default pauses have no jitter, except in the programs that tests start.
    retry_delay.__kwdefaults__ = {"spread": max}
    # Nor does a lock that a test holds become a problem.
    pytest.MonkeyPatch().setattr("dura.records.monitor.write_faults.LONG_LOCK_SECONDS", 86_400.0)
    # Nor has an example to be found or tried in time, and but for a soak they are the same each time.
    hypothesis.settings.register_profile(
        "steady",
        deadline=None,
        derandomize=not SOAK,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
    )
    hypothesis.settings.load_profile("steady")
    if not SOAK:
        # It would parse all modules that this process happens to have loaded, and draw their constants too.
        pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda _: False)
    if (file := config.getoption("--counts")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Counts(Path(file)))
    if config.getoption("--cpu-time"):
        config.pluginmanager.register(CpuTime(config))
    if library := config.getoption("--borrowed-loop"):
        from support.runner.borrowed_loops import BorrowedLoops

        config.pluginmanager.register(BorrowedLoops(library))
    config.pluginmanager.register(Hanging(config))
    config.pluginmanager.register(OpenFiles())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.match("test_*.py") and cannot_match(collection_path, config.option.markexpr):
        return True
    other_database = "sqlite" if config.getoption("--postgres") else "postgres"
    return collection_path == _TESTS / "db" / other_database or None


def _runs_on_postgres(item: pytest.Item) -> bool:
    takes_a_store = "server" in getattr(item, "fixturenames", ()) and not item.get_closest_marker("sqlite")
    return takes_a_store or item.path.is_relative_to(_TESTS / "db" / "postgres")


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduler:
    return Scheduler(config, log)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--postgres"):
        items[:] = filter(_runs_on_postgres, items)
    if not config.getoption("--hosted"):
        items[:] = [item for item in items if not item.get_closest_marker("hosted")]
    items[:] = combined(items)
    if SOAK:
        # The time may end in the middle of a round, so each round begins with other files.
        items.sort(key=lambda item: Random(f"{SOAK_SEED} {item.nodeid.partition('::')[0]}").random())
    if sys.platform == "win32":
        for item in items:
            if mark := item.get_closest_marker("posix"):
                item.add_marker(pytest.mark.skip(reason=mark.kwargs["reason"]))
    if sys.platform == "win32" or os.geteuid() != 0:
        for item in items:
            if item.get_closest_marker("root"):
                item.add_marker(pytest.mark.skip(reason="only root can become another user"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if (end := item.config.getoption("--until")) and time.time() >= end:  # noqa: TID251
        pytest.skip("the time is over")
    if "caplog" in getattr(item, "fixturenames", ()):
        item.stash[_EARLIER_THREADS] = threading.enumerate()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    # The garbage collector would spend a fifteenth of the time, mostly on the collected tests and their modules.
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(100_000)
        gc.enable()


@pytest.fixture
def count(record_property: Callable[[str, object], None]) -> Count:
    """Says how often something was tried, for `--counts`."""
    return counter(record_property)


@pytest.fixture
def caplog(caplog, request):
    """pytest's fixture, without what the threads of earlier tests log while they come to their end."""
    # The threads that call the store for an event loop can serve several tests.
    stale = {
        thread
        for thread in request.node.stash[_EARLIER_THREADS]
        if thread.name.startswith("dura-") and thread.name != "dura-store"
    }
    with caplog.filtering(lambda _: threading.current_thread() not in stale):
        yield caplog


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture(scope="session")
def server(request: pytest.FixtureRequest) -> Iterator[LocalServer | None]:
    """With `--postgres`, a server for this process of pytest. Only tests that use it, at least through other fixtures, run then.

    If `DURA_TEST_SERVER` has the URL of a running server, the tests get a database there.
    """
    if not request.config.getoption("--postgres"):
        yield None
        return
    from support.postgres.kept_sessions import kept_sessions
    from support.postgres.server import QUICK, LocalServer, RunningServer

    if request.config.getoption("--hosted"):
        from support.postgres.hosted import HostedServer

        with HostedServer(**QUICK) as hosted:
            yield hosted
        return
    url = os.environ.get("DURA_TEST_SERVER")
    with RunningServer(url) if url else LocalServer(**QUICK) as started, kept_sessions.shared():
        yield started


@pytest.fixture
def path(tmp_path: Path, server: LocalServer | None, request: pytest.FixtureRequest) -> Address:
    """The address of a store that does not exist yet, unless the test uses `ready_store`."""
    if server is None:
        return tmp_path / "store.db"
    from support.postgres.hosted import POOLED

    address = server.spare_address() if "ready_store" in request.fixturenames else server.new_address()
    return address.replace(POOLED, "") if request.node.get_closest_marker("session") else address


@pytest.fixture(scope="session")
def empty_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A store to copy, which is quicker than to make one."""
    path = tmp_path_factory.mktemp("empty") / "store.db"
    DurableEngine(path).close()
    return path


@pytest.fixture
def new_store(path: Address, empty_store: Path, server: LocalServer | None) -> NewStore:
    """Puts an empty store at `path`, for a block."""
    if server is None:
        return lambda: nullcontext(shutil.copyfile(empty_store, path))
    return lambda: server.empty_store(str(path))


@pytest.fixture
def ready_store(path: Address, new_store: NewStore) -> Iterator[Address]:
    """`path` with an empty store, for tests that are not about creating one."""
    with new_store():
        yield path


@pytest.fixture
def engine(ready_store: Address, clock: ManualClock) -> Iterator[DurableEngine]:
    """An engine on a new store, which does not wait for the disk; the store is checked at the end."""
    engine = DurableEngine(ready_store, clock=clock, synchronous="NORMAL")
    yield engine
    assert engine.check() == ()
    engine.close()


@pytest.fixture
def ready_file(path: Address, empty_store: Path) -> Address:
    """Like `ready_store`, but a server is left alone: for tests that need new sessions and a schema of their own there."""
    if isinstance(path, Path) and not path.exists():
        shutil.copyfile(empty_store, path)
    return path


@pytest.fixture
def store(ready_file: Address) -> Iterator[DurableEngine]:
    """An engine on the machine's clock; the store is checked at the end."""
    engine = DurableEngine(ready_file)
    yield engine
    assert engine.check() == ()
    engine.close()


@pytest.fixture
def shared_sessions(server: LocalServer | None, monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that create or restore their store, but need no new sessions of the server."""
    if server is not None:
        monkeypatch.setattr("support.postgres.kept_sessions.kept_sessions.for_any_store", True)


@pytest.fixture
def drops_orders(server: LocalServer | None) -> Iterator[None]:
    """For tests that create the table `orders`, since all tests share the server's database."""
    yield
    if server is not None:
        rows(server.url, "DROP TABLE IF EXISTS public.orders")
