"""Forks and pools on a file: their connections, descriptors and locks."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine, StoreNotFound
from dura.db.sqlite.pool_liveness import PoolLock, living
from dura.workers import leases
from dura.workers.processes.supervisor import partition
from support.stores.clocks import ManualClock
from support.stores.stores import files_beside, plain, rows
from workers.forks_and_libraries.forking_runs import run
from workers.handlers.options import options_of
from workers.handlers.pool_program import pid
from workers.leases.takeover_cases import DEAD, HOUR, left

forks = pytest.mark.skipif(not hasattr(os, "fork"), reason="forks")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="locks of open file descriptions")


def test_a_process_opens_the_store_with_the_engines_options_and_creates_none(path: Path) -> None:
    engine = DurableEngine(path, clock=clock_of_this_module, busy_timeout_ms=77, synchronous="NORMAL")
    open_engine = pickle.loads(partition(options_of(engine, {"pid": pid}), [None], 1, 1.0)[0]).open_engine
    engine.close()
    opened = open_engine()
    assert opened.db_path == engine.db_path
    assert opened.now() == clock_of_this_module()
    pragmas = [
        opened.database.read(lambda connection, name=name: connection.execute(f"PRAGMA {name}").fetchone()[0])
        for name in ("busy_timeout", "synchronous")
    ]
    assert pragmas == [77, 1]
    opened.close()
    path.unlink()
    with pytest.raises(StoreNotFound):
        open_engine()


def clock_of_this_module() -> Any:
    return ManualClock()()


@pytest.mark.parametrize(
    "what",
    [
        pytest.param("opening", id="opens its first connection"),
        pytest.param("looking", id="looks without writing"),
        pytest.param("closing", id="closes a connection of another"),
        pytest.param("another", id="opens an engine"),
    ],
)
@pytest.mark.crash
@forks
def test_a_fork_waits_for_a_thread_that(path: Path, what: str) -> None:
    run(what, path)


@pytest.mark.crash
@forks
def test_a_child_of_a_fork_amid_a_long_call_is_refused_the_store_by_name(path: Path) -> None:
    run("busy", path)


@pytest.mark.crash
@forks
def test_descriptors_do_not_grow_over_opens_threads_forks_and_pools(path: Path) -> None:
    sys.stdout.write(run("descriptors", path))
    assert files_beside(path) == []


@pytest.mark.parametrize("damage", ["NULL", "''", "CAST(x'ff' AS TEXT)"])
@on_linux
def test_a_damaged_worker_id_does_not_hide_others(engine: DurableEngine, damage: str) -> None:
    for seconds, worker in enumerate(("damaged", DEAD)):
        engine.spawn_task(name="job", params=None)
        engine.claim_task(worker_id=worker, timeout_secs=HOUR + seconds)
    with plain(engine.db_path) as other:
        other.execute("PRAGMA ignore_check_constraints=ON")
        other.execute(f"UPDATE runs SET claimed_by = {damage} WHERE claimed_by = 'damaged'")
        leases.end_leases_of_dead_pools(engine)
        other.execute("UPDATE runs SET claimed_by = 'repaired' WHERE claimed_by IS NOT ?", (DEAD,))
    found = rows(engine.db_path, "SELECT claimed_by FROM runs ORDER BY claim_expires_at")
    assert found == [(DEAD,), ("repaired",)]


@on_linux
def test_where_the_folder_cannot_be_locked_workers_rely_on_their_leases(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: str) -> int:
        raise OSError(f"{path}: no locks available")

    monkeypatch.setattr("dura.base.system.files.byte_range_locks._open_folder", refuse)
    assert PoolLock(engine.db_path).suffix == ""
    engine.spawn_task(name="job", params=None)
    engine.claim_task(worker_id=DEAD, timeout_secs=HOUR)
    leases.end_leases_of_dead_pools(engine)
    assert left(engine) == HOUR


@on_linux
def test_asking_for_a_lock_takes_none_from_an_engine_of_the_same_process(
    engine: DurableEngine, path: Path
) -> None:
    """A process that closes any descriptor of a file loses all its POSIX locks on it, and SQLite's are such."""
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"

    def look(_: object) -> int:
        lock = PoolLock(engine.db_path)
        living(engine.db_path, {lock.suffix[1:]})
        lock.release()
        return subprocess.run(
            [sys.executable, "-c", script, path], capture_output=True, check=False
        ).returncode

    assert engine.update_state(namespace="test", key="exit code", fn=look) == 1
