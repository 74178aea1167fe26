"""What the monitor learns of a file that cannot be written."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from dura import Dura, DurableEngine, StoreError
from dura.cli import main as dura
from dura.monitor.format.cells import plain
from dura.records import Want
from dura.workers.background.pool_heartbeat import FaultReport
from monitor.problems.workers import lock_watcher
from support.processes.waiting import wait_until
from support.stores.pools import hurry, seen
from support.stores.stores import lock_out

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the locks of files")
watcher = lock_watcher.watcher


def age(path):
    for file in (path, f"{path}-wal"):
        os.utime(file, (0, 0))


def test_a_lock_on_a_quiet_store_is_watched_for_some_seconds(watcher, path):
    with lock_out(path):
        age(path)
        assert watcher.problems() == watcher.problems(after=4) == []
        [problem] = watcher.problems(after=3)
    command = Path("/proc/self/comm").read_text().strip()
    assert f"process {os.getpid()} ({command}) holds the write lock; the last write was " in plain(
        problem.text
    )


def test_a_check_ends_well_as_soon_as_a_short_transaction_on_a_quiet_store_does(watcher, path, monkeypatch):
    with lock_out(path) as lock:
        age(path)
        monkeypatch.setattr("dura.cli.open_and_print.sleep", lambda _: lock.close())
        assert dura(["status", str(path), "--check"]) == 0


def test_looking_for_the_holder_leaves_the_locks_of_this_process_alone(watcher, path):
    other = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"
    with lock_out(path):
        watcher.problems()
        tried = subprocess.run(
            [sys.executable, "-c", other, path], capture_output=True, text=True, check=False
        )
    assert "database is locked" in tried.stderr


def test_a_transaction_that_writes_to_the_log_without_a_commit_is_found(watcher, path):
    with lock_out(path):
        assert watcher.problems() == []
        os.utime(f"{path}-wal", (2**32, 2**32))
        assert len(watcher.problems(after=lock_watcher.LONG)) == 1


@pytest.fixture
def pool(engine, path, monkeypatch):
    hurry(monkeypatch)
    app = Dura(str(path))
    app.use(engine)
    app.task(name="pack")(lambda: None)
    with app.workers():
        wait_until(lambda: seen(engine, Want(pools=True)).pools)
        yield


def set_pragma(engine, pragma):
    with engine.database._connections.writer.busy:
        engine.database._connections.writer.connection.execute(f"PRAGMA {pragma}")


@pytest.mark.parametrize(
    ("fault", "remedy", "words"),
    [
        ("max_page_count=1", "max_page_count=1000000", "the disk is full"),
        ("query_only=1", "query_only=0", "the file is read-only"),
    ],
)
def test_a_pool_reports_that_its_writes_fail_until_they_work(
    watcher, pool, engine, path, monkeypatch, fault, remedy, words
):
    monkeypatch.setattr("dura.workers.background.pool_heartbeat._SHOWN_SECONDS", float("inf"))
    set_pragma(engine, fault)
    with pytest.raises(StoreError):
        engine.spawn_task(name="pack", params="x" * 1_000_000)
    wait_until(watcher.problems)
    [problem] = watcher.problems()
    assert plain(problem.text).endswith(f": {words}, according to the worker with process id {os.getpid()}")
    neighbour = DurableEngine(path.with_name("other.db"))
    assert seen(neighbour, Want(holdups=True)).write_faults == ()
    neighbour.close()
    set_pragma(engine, remedy)
    monkeypatch.setattr("dura.workers.background.pool_heartbeat._SHOWN_SECONDS", 0.0)
    wait_until(lambda: not watcher.problems())


def test_a_pool_reports_no_lock_while_others_commit(watcher, engine, path, monkeypatch):
    monkeypatch.setattr("dura.workers.background.pool_heartbeat.monotonic", lambda: watcher.elapsed)

    def write():
        with suppress(StoreError):
            engine.database.write(id, patience=0)

    report = FaultReport(engine.database, write)
    for number in range(3):
        with lock_out(path):
            write()
            report.renew()
            assert watcher.problems(after=lock_watcher.LONG) == []
        engine.set_state(namespace="shop", key="number", value=number)
    report.stop()


def test_a_pool_reports_a_lock_whose_holder_cannot_be_seen(watcher, pool, engine, path, monkeypatch):
    monkeypatch.setattr("dura.db.sqlite.pool_liveness.write_lock_holder", lambda _: None)
    monkeypatch.setattr("dura.records.monitor.write_faults.LONG_LOCK_SECONDS", 0.0)
    with lock_out(path):
        with pytest.raises(StoreError):
            engine.database.write(id, patience=0)
        wait_until(watcher.problems)
        assert plain(watcher.problems()[0].text).endswith("an unknown process holds the write lock")
    wait_until(lambda: not watcher.problems())
