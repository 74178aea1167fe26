"""The processes of `dura worker` log as the command does."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dura import DurableEngine, Monitor
from dura.records import Want
from support.processes.waiting import (
    ask_to_stop,
    wait_until,
)

pytestmark = pytest.mark.slow

PROGRAM = """
import logging
from dura import Dura
app = Dura("store.db")

@app.task
def job() -> None:
    logging.getLogger("shop").info("hello")
"""


def test_processes_keep_the_level_and_the_format_of_the_command_and_register(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "dura", "worker", "shop", "--processes", "2"]
    with closing(DurableEngine(tmp_path / "store.db")) as engine, Monitor(engine.db_path) as monitor:
        task_id = engine.spawn_task(name="job", params={}).task_id
        with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as pool:
            try:
                wait_until(lambda: len(monitor.snapshot(Want(pools=True)).pools) == 2)
                wait_until(lambda: engine.get_task(task_id).state == "completed")
            finally:
                ask_to_stop(pool.pid)
            log = pool.communicate(timeout=60)[1]
        assert [each.presence for each in monitor.snapshot(Want(pools=True)).pools] == ["stopped"] * 2
    assert re.search(r"^\d\d:\d\d:\d\d INFO hello$", log, re.MULTILINE)
    assert "started" not in log


WAITING = """
import pathlib, time
from dura import Dura
app = Dura("store.db")

@app.task
def export() -> None:
    pathlib.Path("begun").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
"""


@pytest.mark.sqlite
@pytest.mark.parametrize("processes", [1, 2])
def test_a_stopping_worker_says_what_it_waits_for_and_how_long(tmp_path: Path, processes: int) -> None:
    (tmp_path / "shop.py").write_text(WAITING)
    with closing(DurableEngine(tmp_path / "store.db")) as engine:
        task_id = engine.spawn_task(name="export", params={}).task_id
    log = tmp_path / "log"
    command = [sys.executable, "-m", "dura", "worker", "shop:app", "--grace=10m", f"--processes={processes}"]
    with log.open("w") as file, subprocess.Popen(command, cwd=tmp_path, stderr=file) as worker:
        try:
            wait_until((tmp_path / "begun").exists)
            ask_to_stop(worker.pid)
            wait_until(lambda: re.search(rf"wait up to (600|5\d\d) s for export {task_id}", log.read_text()))
        finally:
            (tmp_path / "go").touch()
    assert worker.returncode == 0
    assert log.read_text().count("have stopped") == processes
