"""A worker process exits after its grace period, whatever threads its tasks have left."""

import os
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

import pytest

from dura import Dura, DurableEngine, InvalidValue
from dura.base.system.processes.subprocesses import end_with_descendants
from support.processes.waiting import (
    OWN_CONSOLE,
    ask_to_stop,
    press_ctrl_c,
    wait_until,
)
from support.stores.stores import rows

pytestmark = pytest.mark.slow

HANGING = ["to_thread", "own_executor", "shared_executor", "process_executor", "joined_thread"]
GIVEN_BACK = [("pending", 1)]


@contextmanager
def working(folder: Path, tasks: list[str], *command: str) -> Iterator[Popen[str]]:
    """A worker process that has begun these tasks."""
    shutil.copy(Path(__file__).with_name("hanging.py"), folder)
    engine = DurableEngine(folder / "store.db")
    for name in tasks:
        engine.spawn_task(name=name, params={})
    engine.close()
    with Popen(
        [sys.executable, *command],
        cwd=folder,
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        text=True,
        **OWN_CONSOLE,
    ) as process:
        try:
            wait_until(lambda: all((folder / name).exists() for name in tasks))
            yield process
        finally:
            if sys.platform == "win32":
                end_with_descendants([process.pid])
            else:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


def end_of(process: Popen[str]) -> tuple[int, list[str], str]:
    """The exit code, output and log, once all its children have closed the pipes too."""
    output, log = process.communicate(timeout=60)
    assert "Traceback" not in log
    return process.returncode, output.split(), log


def runs(folder: Path) -> list[tuple[Any, ...]]:
    return rows(folder / "store.db", "SELECT DISTINCT state, attempt FROM runs")


@pytest.mark.parametrize("processes", ["1", "2"])
def test_the_command_gives_back_hanging_tasks_and_exits(tmp_path: Path, processes: str) -> None:
    command = f"-m dura worker hanging --workers 8 --grace 50ms --processes {processes}"
    with working(tmp_path, HANGING, *command.split()) as process:
        ask_to_stop(process.pid)
        code, _, log = end_of(process)
    assert code == 0
    assert "the 0.05 s grace period expired" in log
    assert "threads, which tasks left running" in log
    assert runs(tmp_path) == GIVEN_BACK


_WAITS_FOR_THE_BROKEN_EXECUTOR = """
import atexit, logging, runpy, threading
logged = threading.Event()
def watch(record):
    if "BrokenProcessPool" in record.getMessage():
        print(record.getMessage(), flush=True)
        logged.set()
logging.getLogger("dura.app").addFilter(watch)
atexit.register(logged.wait, 50)
runpy.run_module("dura", run_name="__main__")
"""


@pytest.mark.posix(reason="Windows ends a worker's programs in another way")
def test_a_task_whose_executor_the_exit_kills_has_not_failed(tmp_path: Path) -> None:
    command = "-c", _WAITS_FOR_THE_BROKEN_EXECUTOR, "worker", "hanging", "--grace", "50ms"
    with working(tmp_path, ["process_executor"], *command) as process:
        ask_to_stop(process.pid)
        _, output, _ = end_of(process)
    assert "this does not count as an attempt" in " ".join(output)
    assert runs(tmp_path) == GIVEN_BACK


_WITHOUT_TIMER = """
import runpy
from dura.base.system.cpython_internals import poll_for_threads
from dura.workers.processes import exit_despite_threads as exiting
exiting.wait_for_threads = poll_for_threads
runpy.run_path("hanging.py", run_name="__main__")
"""

_ON_A_LATER_PYTHON = """
import runpy
from dura.base.system import cpython_internals as interpreter
from dura.workers.processes import exit_despite_threads as exiting
interpreter._NEWEST = (3, 0)
{}
runpy.run_path("hanging.py", run_name="__main__")
"""


@pytest.mark.parametrize(
    "program",
    [["hanging.py"], ["-c", _WITHOUT_TIMER], ["-c", _ON_A_LATER_PYTHON.format("")]],
    ids=["as it is", "as on Windows", "on a later Python"],
)
def test_a_program_keeps_its_own_threads_exit_handlers_and_exit_code(
    tmp_path: Path, program: list[str]
) -> None:
    with working(tmp_path, ["forgotten_thread"], *program, "run beside a thread", "0.3") as process:
        ask_to_stop(process.pid)
        code, output, log = end_of(process)
    assert (code, output) == (7, ["returned", "thread", "atexit"])
    assert "forgotten" in log.partition("threads, which tasks left running")[2]


def test_a_worker_exits_on_a_python_whose_wait_for_threads_cannot_be_wrapped(tmp_path: Path) -> None:
    program = _ON_A_LATER_PYTHON.format("exiting._threading, exiting._WATCHDOG_SECONDS = {}, 0")
    with working(tmp_path, ["joined_thread"], "-c", program, "run beside a thread", "0") as process:
        ask_to_stop(process.pid)
        code, output, log = end_of(process)
    assert (code, output) == (1, ["returned", "thread"])
    assert "forcing the process to exit" in log
    assert runs(tmp_path) == [("running", 1)]


def test_a_thread_of_a_finished_task_may_use_the_grace_period(tmp_path: Path) -> None:
    with working(tmp_path, ["slow_thread"], "hanging.py", "run", "300") as process:
        ask_to_stop(process.pid)
        assert end_of(process) == (7, ["returned", "thread", "atexit"], "")


def test_a_second_signal_ends_the_grace_period_of_threads(tmp_path: Path) -> None:
    with working(tmp_path, ["joined_thread"], "hanging.py", "run", "300") as process:
        press_ctrl_c(process.pid)
        ask_to_stop(process.pid)
        code, output, _ = end_of(process)
    assert code - 128 in (signal.SIGINT, signal.SIGTERM)
    assert output == ["atexit"]


def test_workers_in_the_background_abandon_only_what_their_tasks_hang_in(tmp_path: Path) -> None:
    with working(tmp_path, ["own_executor", "blocked_loop"], "hanging.py", "workers", "0") as process:
        code, output, log = end_of(process)
    assert (code, output) == (7, ["returned", "thread", "atexit"])
    assert "the 0 s grace period expired" in log
    assert runs(tmp_path) == GIVEN_BACK


@pytest.mark.parametrize("grace", [-1, timedelta(seconds=-1), float("inf"), "soon"])
def test_a_grace_period_that_is_no_duration_is_refused(tmp_path: Path, grace: Any) -> None:
    app = Dura(tmp_path / "store.db")
    app.task(name="job")(lambda: None)
    with pytest.raises(InvalidValue, match=r"^grace\b"):
        app.run(grace=grace)
    with pytest.raises(InvalidValue, match=r"^grace\b"), app.workers(grace=grace):
        pass
    app.engine.close()
