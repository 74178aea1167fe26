"""A real program of the 1.3.0 release is refused by a new or an upgraded store, and changes nothing.

Run by `.ci/run compat`, which unpacks the release and names its folder in DURA_RELEASE.
"""

import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from dura import DurableEngine, run_workers

SPAWN = (
    "import sys; from dura import DurableEngine; engine = DurableEngine(sys.argv[1]);"
    "engine.spawn_task(name='job', params=2); engine.close()"
)


def old(*arguments: str) -> subprocess.Popen[str]:
    """Start Python with the release in place of our package."""
    environment = {**os.environ, "PYTHONPATH": os.environ["DURA_RELEASE"]}
    return subprocess.Popen([sys.executable, *arguments], env=environment, stderr=subprocess.PIPE, text=True)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def dump(path: Path) -> dict[str, list[tuple[object, ...]]]:
    connection = sqlite3.connect(path)
    tables = ("tasks", "runs", "checkpoints", "events", "waits", "state")
    rows = {table: connection.execute(f"SELECT * FROM {table} ORDER BY 1, 2").fetchall() for table in tables}
    connection.close()
    return rows


def drain(engine: DurableEngine) -> None:
    stop = threading.Event()
    pool = threading.Thread(
        target=run_workers,
        args=(engine,),
        kwargs={
            "handlers": {"job": lambda *_: "by the new one"},
            "worker_count": 2,
            "stop_event": stop,
            "handle_signals": False,
        },
    )
    pool.start()
    until(lambda: set(engine.task_counts_by_state()) == {"completed"})
    stop.set()
    pool.join(20)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_program_of_the_release_cannot_open_a_store_of_this_dura(tmp_path: Path, is_upgraded: bool) -> None:
    path = tmp_path / "store.db"
    if is_upgraded:
        spawner = old("-c", SPAWN, str(path))
        _, errors = spawner.communicate(timeout=30)
        assert spawner.returncode == 0, errors
    engine = DurableEngine(path)
    assert bool(engine.upgrade_report) == is_upgraded
    engine.spawn_task(name="job", params=1)
    before = dump(path)
    program = old("-c", SPAWN, str(path))
    _, errors = program.communicate(timeout=30)
    assert program.returncode == 1
    assert "sqlite3.OperationalError: there is already a table named runs_state_available" in errors
    assert dump(path) == before
    drain(engine)
    assert engine.check() == ()
    engine.close()
