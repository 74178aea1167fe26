"""An idle pool checkpoints a write-ahead log that other programs have filled, and otherwise leaves the files alone."""

import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from dura import Dura, DurableEngine
from dura.cli import main
from dura.db.sqlite.guards import wal_checkpoint
from dura.errors import StoreError
from dura.monitor.problems import collect
from dura.workers import leases
from dura.workers.background import job_runner
from support.processes.waiting import ask_to_stop, wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import file_of, plain, rows

FULL = 1500 * 4120
"""Bytes of a log that a pool checkpoints."""
KEPT = 64 * 1024 * 1024


@pytest.fixture
def site(engine: DurableEngine, path: Path) -> Iterator[sqlite3.Connection]:
    """The connection of an application that leaves the checkpoints to dura."""
    engine.ready_run_count()
    with plain(path) as own:
        own.executescript(
            "PRAGMA wal_autocheckpoint=0; PRAGMA synchronous=OFF; CREATE TABLE baskets (content)"
        )
        yield own


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1000.0]
    monkeypatch.setattr(wal_checkpoint, "monotonic", lambda: now[0])
    return now


@pytest.fixture
def outcomes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The outcome of each checkpoint that asked for the write lock."""
    found, checkpoint = [], wal_checkpoint.WriteAheadLog.checkpoint

    def noting(*args, **options):
        found.append(outcome := checkpoint(*args, **options))
        return outcome

    monkeypatch.setattr(wal_checkpoint.WriteAheadLog, "checkpoint", noting)
    monkeypatch.setattr(wal_checkpoint, "_MAX_LOCK_WAIT_SECONDS", 0)
    return found


def fill(site: sqlite3.Connection, size: int) -> None:
    """Add at least `size` bytes to the log, in a table that stays small."""
    for _ in range(size // 500_000 + 1):
        site.execute("REPLACE INTO baskets (rowid, content) VALUES (1, randomblob(500000))")


def log_size(path: Path) -> int:
    return os.path.getsize(f"{path}-wal")


def contents(path: Path) -> tuple[int, bytes]:
    return path.stat().st_mtime_ns, Path(f"{path}-wal").read_bytes()


def test_a_full_log_is_checkpointed_once_and_then_reused(engine, path, site, outcomes, now) -> None:
    fill(site, FULL + 1_000_000)
    _, log = contents(path)
    for _ in range(3):
        engine.database.shorten_log()
        now[0] += 3600
    assert outcomes == ["complete"]
    assert contents(path)[1] == log
    fill(site, FULL)
    assert log_size(path) == len(log)
    os.utime(f"{path}-wal", (1, 1))  # A coarse clock might give both fills the same time.
    engine.database.shorten_log()
    assert outcomes == ["complete"] * 2


def test_a_log_that_the_application_checkpoints_itself_is_left_alone(engine, path, site, outcomes) -> None:
    site.execute("PRAGMA wal_autocheckpoint=1000")
    for _ in range(20):
        fill(site, 1)
        before = contents(path)
        engine.database.shorten_log()
        assert contents(path) == before
    assert outcomes == []


def test_a_closed_store_gets_no_log(engine, path, outcomes) -> None:
    engine.close()
    engine.database.shorten_log()
    assert outcomes == []
    assert not os.path.exists(f"{path}-wal")


def test_looking_at_the_log_leaves_no_file_open(engine, path, site, monkeypatch) -> None:
    opened, closed, os_open, os_close = [], [], os.open, os.close
    fill(site, 1)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", lambda *args: opened.append(os_open(*args)) or opened[-1])
        patch.setattr(os, "close", lambda descriptor: closed.append(descriptor) or os_close(descriptor))
        engine.database.shorten_log()
    assert closed == opened != []


def test_a_missing_log_is_not_full(engine) -> None:
    log = file_of(engine)._log
    engine.close()
    assert not log.is_full()


@pytest.mark.parametrize(
    ("reads_for", "expected"),
    [(0, ["complete"]), (2, ["partial", "partial", "complete"]), (10, ["partial"] * 4)],
)
def test_truncating_waits_for_a_reader_only_until_its_timeout(
    engine, path, site, outcomes, now, monkeypatch, reads_for, expected
) -> None:
    ends_at = now[0] + reads_for

    def pass_time(seconds: float) -> None:
        now[0] += seconds
        if now[0] == ends_at:
            reader.execute("ROLLBACK")
        assert len(outcomes) <= len(expected)

    monkeypatch.setattr(wal_checkpoint, "sleep", pass_time)
    monkeypatch.setattr(wal_checkpoint, "_READERS_PAUSE", 1)
    with plain(path) as reader:
        reader.executescript("BEGIN; SELECT * FROM baskets")
        fill(site, 1)
        pass_time(0)
        file_of(engine)._log.truncate(3)
        assert outcomes == expected
        assert (log_size(path) < 10_000) is ("complete" in expected)


@pytest.mark.parametrize("excess", [0, 1])
def test_only_an_oversized_file_is_shrunk_even_if_the_log_is_short(
    engine, path, site, outcomes, monkeypatch, excess
) -> None:
    fill(site, 1)
    size, baskets = log_size(path), rows(path, "SELECT * FROM baskets")
    monkeypatch.setattr(wal_checkpoint, "MAX_KEPT_LOG_BYTES", size - excess)
    engine.database.shorten_log()
    engine.database.shorten_log()
    assert outcomes == ["complete"] * excess
    assert log_size(path) < 10_000 if excess else log_size(path) == size
    assert rows(path, "SELECT * FROM baskets") == baskets


@pytest.mark.parametrize(("begin", "outcome"), [("BEGIN", "partial"), ("BEGIN IMMEDIATE", "failed")])
def test_an_open_transaction_costs_one_attempt_a_minute(
    engine, path, site, outcomes, now, begin, outcome
) -> None:
    with plain(path) as other:
        other.executescript("BEGIN; SELECT * FROM baskets")
        fill(site, FULL)
        if begin != "BEGIN":
            other.execute("ROLLBACK")
            other.execute(begin)
        for seconds, attempts in ((0, 1), (59, 1), (1, 2), (59, 2)):
            now[0] += seconds
            engine.database.shorten_log()
            assert outcomes == [outcome] * attempts
    for _ in range(2):
        now[0] += 60
        engine.database.shorten_log()
    assert outcomes[2:] == ["complete"]


def test_a_reader_of_the_latest_commit_causes_no_stream_of_writes(
    engine, path, site, outcomes, now, monkeypatch
) -> None:
    monkeypatch.setattr(wal_checkpoint, "MAX_KEPT_LOG_BYTES", 100_000)
    fill(site, 1)
    with plain(path) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM baskets").fetchall()
        for _ in range(5):
            engine.database.shorten_log()
        assert outcomes == ["complete", "partial"]
    now[0] += 60
    engine.database.shorten_log()
    assert log_size(path) < 10_000


@pytest.mark.posix(reason="Windows cannot replace an open file")
def test_the_log_is_not_copied_into_a_file_that_replaced_the_store(tmp_path: Path) -> None:
    path, other = tmp_path / "shop.db", tmp_path / "other.db"
    DurableEngine(path).close()
    shutil.copy(path, other)
    before = other.read_bytes()
    with closing(DurableEngine(path)) as engine, plain(path) as site:
        engine.ready_run_count()
        site.executescript("PRAGMA wal_autocheckpoint=0; CREATE TABLE baskets (content)")
        fill(site, FULL)
        other.replace(path)
        with pytest.raises(StoreError, match="replaced"):
            engine.database.shorten_log()
        assert path.read_bytes() == before


def test_a_checkpoint_that_waits_does_not_hold_up_leases(
    engine: DurableEngine, path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits, may_end = threading.Event(), threading.Event()
    monkeypatch.setattr(leases, "_RENEWALS_PER_LEASE", 2_000)
    monkeypatch.setattr(file_of(engine)._log, "shorten", lambda: waits.set() or may_end.wait(120))
    app = Dura(path)
    app.use(engine)
    app.task(name="long")(lambda: may_end.wait(120)).spawn()
    lease = "SELECT claim_expires_at FROM runs WHERE state = 'running'"
    with app.workers(1):
        try:
            wait_until(lambda: waits.is_set() and rows(path, lease))
            first = rows(path, lease)
            clock.advance(20)
            wait_until(lambda: rows(path, lease) > first)
        finally:
            may_end.set()


def test_the_advice_about_a_large_log_works_without_a_pool_and_with_a_reader(
    engine, path, site, outcomes, monkeypatch, capsys
) -> None:
    def status() -> str:
        main(["status", str(path)])
        return " ".join(capsys.readouterr().out.split())

    monkeypatch.setattr(collect, "_LARGE_LOG", 2_000_000)
    monkeypatch.setattr(wal_checkpoint, "MAX_KEPT_LOG_BYTES", 1_000_000)
    monkeypatch.setattr(wal_checkpoint, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(job_runner, "JOBS", [replace(job, pause=(0.01, 0.01)) for job in job_runner.JOBS])
    app = Dura(path)
    app.use(engine)
    app.task(name="tidy")(lambda: None)
    with plain(path) as reader:
        reader.executescript("BEGIN; SELECT * FROM baskets")
        fill(site, 3_000_000)
        said = status()
        assert "no worker is running" in said
        assert "start a worker" in said
        with app.workers(1):
            wait_until(lambda: "partial" in outcomes)
            said = status()
            assert "keeping a transaction open" in said
            assert "end that transaction" in said
            reader.execute("ROLLBACK")
            wait_until(lambda: log_size(path) < 1_000_000)
            assert "write-ahead log that has grown" not in status()


@pytest.mark.slow
def test_idle_worker_processes_shrink_the_log(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(
        "from dura import Dura\napp = Dura('shop.db')\n@app.task\ndef tidy(): pass\n"
    )
    path, command = (
        tmp_path / "shop.db",
        [sys.executable, "-m", "dura", "worker", "shop:app", "--processes", "2"],
    )
    DurableEngine(path).close()
    with plain(path) as site, subprocess.Popen(command, cwd=tmp_path) as worker:
        try:
            site.executescript("PRAGMA wal_autocheckpoint=0; CREATE TABLE baskets (content)")
            wait_until(lambda: len(rows(path, "SELECT 1 FROM dura_pools")) == 2)
            site.execute("INSERT INTO baskets VALUES (zeroblob(?))", (KEPT,))
            wait_until(lambda: log_size(path) <= KEPT, within=100)
        finally:
            ask_to_stop(worker.pid)
    assert rows(path, "SELECT length(content) FROM baskets") == [(KEPT,)]
