"""Cleans up stores on a small disk that is full: `unshare -rm python filled_disk.py FOLDER`, in a mount namespace of its own."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[3]))

from dura import DurableEngine, StoreError
from dura.app.periodic_jobs import Cleaner
from dura.cli import main as dura
from support.stores.clocks import ManualClock


def fill_with_tasks(engine: DurableEngine) -> None:
    with suppress(StoreError):
        while True:
            engine.spawn_task(name="job", params="x" * 20_000)
            task = engine.claim_task(worker_id="w")
            assert task is not None
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


def fill_with_file(folder: Path) -> None:
    with (folder / "other").open("ab", buffering=0) as file, suppress(OSError):
        while file.write(b"x" * 4096):
            continue


def by_pool(engine: DurableEngine) -> None:
    Cleaner(engine, timedelta(seconds=1)).turn(bool)


def by_command_on_a_closed_store(engine: DurableEngine) -> None:
    engine.close()
    fill_with_file(Path(engine.db_path).parent)
    assert dura(["cleanup", engine.db_path, "--older-than", "1s", "--yes"]) == 0


def by_filter(engine: DurableEngine) -> None:
    assert dura(["cleanup", engine.db_path, "--filter", "state:completed", "--yes"]) == 0


def after_a_cleanup_in_vain(engine: DurableEngine) -> None:
    assert engine.cleanup(timedelta(days=30)) == 0
    fill_with_file(Path(engine.db_path).parent)
    engine.cleanup(timedelta(seconds=1))


def check(folder: Path, clean_up: Callable[[DurableEngine], None]) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", str(folder)], check=True)
    clock = ManualClock()
    clock.moment = clock.moment.replace(year=2020)
    engine = DurableEngine(folder / "store.db", clock=clock)
    fill_with_tasks(engine)
    fill_with_file(folder)
    assert engine.task_counts_by_state()["completed"] > 200
    clock.advance(60)
    clean_up(engine)
    assert "completed" not in engine.task_counts_by_state(), clean_up
    assert shutil.disk_usage(folder).free > 4_000_000, clean_up
    engine.spawn_task(name="job", params="x" * 20_000)
    assert engine.check() == ()
    engine.close()


def large_writes(folder: Path) -> None:
    """A write that fits only into the log is refused, and takes no room from those that fit twice."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", str(folder)], check=True)
    engine = DurableEngine(folder / "store.db")
    for megabytes, fits in (70, False), (40, True), (40, False), (15, True), (0, True):
        try:
            engine.spawn_many([{"name": "job", "params": "x" * 100_000}] * (10 * megabytes + 1))
        except StoreError as error:
            assert not fits and "twice its size" in str(error), (megabytes, error)  # noqa: PT017, PT018
        else:
            assert fits, megabytes
    assert engine.task_counts_by_state() == {"pending": 553}
    engine.close()
    assert not (folder / "store.db-wal").exists()


if __name__ == "__main__":
    large_writes(Path(sys.argv[1]))
    for each in (by_pool, by_command_on_a_closed_store, by_filter, after_a_cleanup_in_vain):
        check(Path(sys.argv[1]), each)
