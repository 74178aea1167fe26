"""Restored backups work like the original store, however they were made and wherever they are restored."""

import multiprocessing
import os
import shutil
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from db.sqlite.opening.openers import spawn_at
from dura import DurableEngine, EngineError, StoreBusy, run_workers
from dura.cli import main
from dura.db.sqlite import connections
from dura.monitor import Monitor
from store.operators.file_backups import copy
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.stores import plain

PROCESSES, THREADS, EACH = 3, 3, 15


@pytest.fixture(scope="module")
def processes() -> Iterator[ProcessPoolExecutor]:
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(max_workers=PROCESSES, mp_context=spawn) as pool:
        yield pool


def spawned(processes: ProcessPoolExecutor, path: Path) -> int:
    """Let several processes open the file at once, with several threads each. Returns how many tasks they have spawned."""
    moment = time.monotonic() + 0.1
    every = [
        processes.submit(spawn_at, str(path), moment, threads=THREADS, each=EACH) for _ in range(PROCESSES)
    ]
    assert [each.result(60) for each in every] == [[]] * PROCESSES
    return PROCESSES * THREADS * EACH


# --- making a backup --------------------------------------------------------------------------------------------------


def by_backup(store: Path, copy: Path) -> None:
    """As `.backup`, which uses it, and `.restore`, the other way round."""
    with closing(sqlite3.connect(store)) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)


def by_vacuum(store: Path, copy: Path) -> None:
    with plain(store) as source:
        source.execute("VACUUM INTO ?", (str(copy),))


def by_dump(store: Path, copy: Path) -> None:
    with plain(store) as source, plain(copy) as target:
        target.executescript("\n".join(source.iterdump()))


def by_copy(store: Path, copy: Path) -> None:
    """The file and its log, as they are while nobody writes."""
    for suffix in ("", "-wal"):
        if os.path.exists(f"{store}{suffix}"):
            shutil.copy(f"{store}{suffix}", f"{copy}{suffix}")


WAYS = [by_backup, by_vacuum, by_dump, by_copy]


@pytest.fixture(params=["in use", "closed"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A store with two tasks, one of which runs."""
    path = tmp_path / "original.db"
    engine = DurableEngine(path)
    started(engine, lease=3600)
    engine.spawn_task(name="job", params={"text": "'ü\n☃"})
    if request.param == "closed":
        engine.close()
    yield path
    engine.close()


@pytest.mark.parametrize("back_up", [by_backup, by_vacuum, by_dump])
def test_the_command_checks_a_backup_without_changing_it(store, tmp_path, back_up):
    backup = tmp_path / "backup.db"
    back_up(store, backup)
    before = backup.read_bytes()
    assert main(["check", str(backup)]) == 0
    assert backup.read_bytes() == before
    with plain(backup) as connection:
        connection.execute("DELETE FROM runs")
    before = backup.read_bytes()
    assert main(["check", str(backup)]) == 1
    assert backup.read_bytes() == before


# --- putting it back --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("back_up", WAYS)
def test_a_restored_store_serves_many_threads_and_processes_at_once(
    processes: ProcessPoolExecutor, store: Path, path: Path, back_up: Callable[[Path, Path], None]
) -> None:
    back_up(store, path)
    with Monitor(path) as monitor:
        before = path.read_bytes()
        assert monitor.snapshot().totals() == {"pending": 1, "running": 1}
        assert path.read_bytes() == before, "looking changes nothing, whatever the journal"
        more = spawned(processes, path)
        assert monitor.snapshot().totals() == {"pending": 1 + more, "running": 1}
    with plain(path) as other:
        assert other.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    engine = DurableEngine(path)
    assert engine.check() == ()
    engine.close()


@pytest.mark.parametrize("back_up", WAYS)
def test_a_store_may_be_restored_under_an_idle_pool(
    processes: ProcessPoolExecutor,
    store: Path,
    path: Path,
    tmp_path: Path,
    back_up: Callable[[Path, Path], None],
) -> None:
    """By SQLite's own means, which take its locks."""
    back_up(store, tmp_path / "backup.db")
    engine, stop = DurableEngine(path), threading.Event()
    pool = threading.Thread(
        target=run_workers,
        args=(engine,),
        kwargs={
            "handlers": {"job": lambda *_: None},
            "worker_count": 2,
            "stop_event": stop,
            "handle_signals": False,
        },
    )
    pool.start()
    try:
        engine.spawn_task(name="job", params=None)
        wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
        by_backup(tmp_path / "backup.db", path)
        more = spawned(processes, path)
        wait_until(lambda: engine.task_counts_by_state() == {"completed": 1 + more, "running": 1}, within=20)
    finally:
        stop.set()
        pool.join(60)
    assert engine.check() == ()
    engine.close()


@pytest.mark.parametrize("back_up", [by_vacuum, by_dump])
def test_a_backup_put_in_the_place_of_a_closed_store_gets_its_log_from_an_engine_that_was_open_before(
    store: Path, path: Path, tmp_path: Path, back_up: Callable[[Path, Path], None]
) -> None:
    engine = DurableEngine(path)
    engine.close()
    back_up(store, tmp_path / "backup.db")
    os.replace(tmp_path / "backup.db", path)
    assert engine.task_counts_by_state() == {"pending": 1, "running": 1}
    with plain(path) as other:
        assert other.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    engine.close()


# --- while others use it without a log --------------------------------------------------------------------------------


@pytest.fixture
def without_log(tmp_path: Path, path: Path) -> Path:
    """A restored store in rollback mode."""
    engine = DurableEngine(tmp_path / "original.db")
    engine.spawn_task(name="job", params=None)
    by_vacuum(tmp_path / "original.db", path)
    engine.close()
    return path


def test_opening_waits_for_whoever_reads_a_store_without_a_log(
    without_log: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[DurableEngine] = []
    refused = threading.Event()
    with plain(without_log) as other:
        other.execute("BEGIN")
        other.execute("SELECT count(*) FROM tasks").fetchall()
        with pytest.raises(StoreBusy, match="keeps a transaction open"):
            DurableEngine(without_log, busy_timeout_ms=50)
        opening = threading.Thread(target=lambda: opened.append(DurableEngine(without_log)))
        monkeypatch.setattr(connections, "sleep", lambda seconds: (refused.set(), time.sleep(seconds)))
        opening.start()
        assert refused.wait(60)
        assert not opened
        other.execute("COMMIT")
        opening.join(60)
        # One that has the file open, but no transaction, prevents nothing, and goes on with the log.
        opened[0].spawn_task(name="job", params=None)
        assert other.execute("SELECT count(*) FROM tasks").fetchone() == (2,)
    opened[0].close()


def test_opening_comes_in_between_programs_that_use_a_store_without_a_log_all_the_time(
    without_log: Path,
) -> None:
    done, ended = threading.Event(), []

    def use() -> None:
        with plain(without_log) as other:
            while not done.is_set():
                other.execute("SELECT count(*) FROM tasks").fetchall()
                other.execute("UPDATE tasks SET steps = NULL")
        ended.append(True)

    others = [threading.Thread(target=use) for _ in range(3)]
    for each in others:
        each.start()
    try:
        engine = DurableEngine(without_log)
        engine.spawn_task(name="job", params=None)
    finally:
        done.set()
        for each in others:
            each.join(60)
    assert ended == [True] * 3, "the others go on as well"
    assert engine.check() == ()
    engine.close()


def test_every_connection_asks_macos_for_what_survives_a_power_cut(path: Path) -> None:
    engine = DurableEngine(path)
    for pragma in ("fullfsync", "checkpoint_fullfsync"):
        asked = engine.database.read(
            lambda connection, pragma=pragma: connection.execute(f"PRAGMA {pragma}").fetchone()  # type: ignore[misc]
        )
        written = engine.database.write(lambda tx, pragma=pragma: tx.execute(f"PRAGMA {pragma}").fetchone())  # type: ignore[misc]
        assert (asked, written) == ((1,), (1,))
    engine.close()


def test_a_holder_from_before_a_restore_cannot_settle_the_claim_of_another(
    engine: DurableEngine, path: Path, tmp_path: Path
) -> None:
    ref = engine.spawn_task(name="job", params=None)
    copy(path, tmp_path / "backup.db")
    before = claim(engine, worker_id="a")
    copy(tmp_path / "backup.db", path)
    after = claim(engine, worker_id="b")
    assert before.run_id == after.run_id == ref.run_id
    with pytest.raises(EngineError, match="under a different lease"):
        engine.complete_run(run_id=ref.run_id, result="a", claim_token=before.claim_token)
    engine.complete_run(run_id=ref.run_id, result="b", claim_token=after.claim_token)
    assert engine.get_task(ref.task_id).result == "b"
