"""No WAL checkpoint races with a writer, and the log stays short."""

import _sqlite3
import ctypes
import json
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from dura import Dura, DurableEngine
from dura.db.sqlite.guards import wal_checkpoint
from support.processes.interrupting import Interrupted
from support.stores.stores import file_of, plain, rows

PAGES = 100
FULL = PAGES * 4120
"""Bytes of a full log in these tests."""
VALUE = "x" * (FULL // 4)


@pytest.fixture(autouse=True)
def small_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also keeps the machine's speed from deciding anything."""
    monkeypatch.setattr(wal_checkpoint, "_FULL_PAGES", PAGES)
    monkeypatch.setattr(wal_checkpoint, "_CHECK_SECONDS", 0)
    monkeypatch.setattr(wal_checkpoint, "_BACKGROUND_SECONDS", 60)


def log_size(path: Path) -> int:
    return os.path.getsize(f"{path}-wal")


def spawn(engine: DurableEngine, tasks: int) -> None:
    for _ in range(tasks):
        engine.spawn_task(name="job", params=VALUE)


def test_no_writer_can_restart_the_log_during_a_checkpoint(tmp_path: Path) -> None:
    if not hasattr(ctypes.CDLL(getattr(_sqlite3, "__file__", None)), "sqlite3_vfs_find"):
        pytest.skip("this Python does not export the functions of its SQLite")
    program = Path(__file__).with_name("racing_writer.py")
    done = subprocess.run(
        [sys.executable, program, tmp_path], capture_output=True, text=True, timeout=300, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    results = json.loads(done.stdout)
    # Whether this one loses commits depends on the SQLite.
    assert results.pop("unprotected")["races"] == 1
    safe = {"races": 0, "locked_out": True, "sound": True}
    assert results == dict.fromkeys(("write", "transaction", "using", "compact"), safe)


@pytest.mark.parametrize("page_size", [1024, 4096, 65536])
@pytest.mark.posix(reason="Wine 8 makes no symbolic links")
def test_the_log_stays_short_behind_a_link_with_any_page_size(path: Path, page_size: int) -> None:
    with plain(path) as own:
        own.executescript(f"PRAGMA page_size={page_size}; CREATE TABLE users (name)")
    link = path.with_name("link.db")
    link.symlink_to(path)
    with closing(DurableEngine(link, adopt=True, synchronous="NORMAL")) as engine:
        for _ in range(40):
            engine.spawn_task(name="job", params=None)
        assert PAGES < log_size(path) / page_size < 1.5 * PAGES
    assert sorted(os.listdir(path.parent)) == [link.name, path.name]


def test_the_log_stays_short_while_writers_compete(
    engine: DurableEngine, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wal_checkpoint, "_CONTENDED_PAGES", 2 * PAGES)
    file_of(engine)._log.contended_at = float("inf")
    spawn(engine, 16)
    assert 2 * FULL < log_size(path) < 3 * FULL


def test_a_restarted_log_is_not_full_although_it_keeps_its_size(engine: DurableEngine, path: Path) -> None:
    engine.spawn_task(name="job", params=5 * VALUE)
    assert file_of(engine)._log.is_full()
    spawn(engine, 1)
    assert log_size(path) > FULL
    assert not file_of(engine)._log.is_full()


@pytest.mark.parametrize(
    "write",
    [
        "app.emit(name, value); os._exit(0)",
        "own.execute('BEGIN IMMEDIATE'); app.using(own).emit(name, value); own.commit(); os._exit(0)",
    ],
    ids=["dura's connection", "using"],
)
def test_the_log_stays_short_if_each_process_writes_once_and_dies(
    engine: DurableEngine, path: Path, write: str
) -> None:
    program = (
        "import os, sqlite3, sys, dura; _, path, name = sys.argv; app = dura.Dura(path); app.engine; value = 'x' * 2_200_000\n"
        f"own = sqlite3.connect(path, timeout=60); own.execute('PRAGMA wal_autocheckpoint=0'); {write}"
    )
    engine.ready_run_count()  # With this connection open, no process is the last to close.
    for name in "abc":
        subprocess.run([sys.executable, "-c", program, path, name], check=True, timeout=120)
    assert log_size(path) < 5_000_000
    assert rows(path, "SELECT count(*) FROM events") == [(3,)]


@pytest.mark.parametrize("automatic", [0, PAGES])
@pytest.mark.parametrize("version", [(3, 51, 2), (3, 51, 3)], ids=["unsafe", "repaired"])
def test_the_log_stays_short_if_only_the_application_commits(
    path: Path, monkeypatch: pytest.MonkeyPatch, automatic: int, version: tuple[int, int, int]
) -> None:
    monkeypatch.setattr(
        "dura.db.shared_transactions.sqlite_app_connection.has_reset_bug",
        lambda _: wal_checkpoint.has_reset_bug(version),
    )
    app = Dura(path)
    with closing(app.engine), plain(path) as own:
        own.execute(f"PRAGMA wal_autocheckpoint={automatic}")
        for number in range(16):
            own.execute("BEGIN IMMEDIATE")
            app.using(own).emit(str(number), VALUE)
            own.execute("COMMIT")
            file_of(app.engine)._log.wait_for_background()
        assert log_size(path) < 2 * FULL
        assert own.execute("PRAGMA wal_autocheckpoint").fetchall() == [(automatic if version[2] == 3 else 0,)]
    assert os.listdir(path.parent) == [path.name]


def test_a_long_reader_stops_no_write_and_the_log_restarts_after_it(
    engine: DurableEngine, path: Path
) -> None:
    with plain(path) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM tasks").fetchall()
        spawn(engine, 8)
        assert reader.execute("SELECT * FROM tasks").fetchall() == []
    grown = log_size(path)
    spawn(engine, 8)
    assert log_size(path) == grown > 2 * FULL


def test_a_checkpoint_that_fails_does_not_fail_the_write(engine: DurableEngine, path: Path) -> None:
    connections = file_of(engine)._connections
    connections.open(connections.checkpointer).set_authorizer(lambda *_: sqlite3.SQLITE_DENY)
    spawn(engine, 8)
    assert log_size(path) > 2 * FULL
    assert engine.ready_run_count() == 8


def test_an_interrupted_checkpoint_leaves_no_lock(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wal_checkpoint, "_FULL_PAGES", 1)
    with closing(DurableEngine(path, synchronous="NORMAL")) as engine:
        spawn(engine, 2)
        for point in count(1):
            interrupted = Interrupted(partial(engine.database.write, bool), point)
            if interrupted.points_left:
                break
            assert isinstance(interrupted.error, KeyboardInterrupt), interrupted.where
            assert engine.database.write(bool)
        assert engine.check() == ()


def test_compacting_returns_the_space_of_file_and_log_while_they_are_open(
    engine: DurableEngine, path: Path
) -> None:
    spawn(engine, 8)
    version = rows(path, "PRAGMA user_version")
    _, after = engine.compact()
    assert path.stat().st_size == after
    assert log_size(path) < 10_000
    assert rows(path, "PRAGMA user_version") == version
