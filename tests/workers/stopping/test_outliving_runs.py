"""Python's exit decides no outcome of a run that has outlived its pool, and a busy joblib cannot block it."""

import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import process as process_executor
from contextlib import suppress
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes import forked
from support.stores.stores import rows

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "names",
    [
        "returns step_returns step_raises emits async_returns async_step_returns",
        "transaction",
        "shared_executor",
        "own_thread",
        "handler_returns handler_raises checkpoint",
    ],
)
def test_run_whose_thread_pool_the_exit_shuts_down_stores_nothing(store: DurableEngine, names: str) -> None:
    address = store.database.address
    command = [sys.executable, Path(__file__).with_name("outliving.py"), address, *names.split()]
    done = forked.run(command, timeout=100, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
    tasks = rows(address, "SELECT task_name, t.state, attempt FROM tasks t JOIN runs USING (task_id)")
    assert sorted(tasks) == [(name, "pending", 1) for name in sorted(names.split())]
    assert rows(address, "SELECT 1 FROM checkpoints UNION ALL SELECT 1 FROM events") == []


_TRAINING = """
import multiprocessing.popen_fork, os, sys, time
from joblib.externals.loky.process_executor import ProcessPoolExecutor
from dura import Dura

def fit():
    open("fitting", "w").close()
    time.sleep(1000)

if __name__ == "__main__":
    del multiprocessing.popen_fork.Popen.kill
    app = Dura(sys.argv[1])

    @app.task
    def train() -> None:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
            executor.submit(fit).result()

    train.spawn()
    with app.workers(1, grace=0):
        while not os.path.exists("fitting"):
            time.sleep(0.01)
"""


@pytest.mark.posix(reason="the test ends a process group")
def test_busy_executor_of_joblib_does_not_block_the_exit(store: DurableEngine, tmp_path: Path) -> None:
    # The tests do not depend on joblib. Its executor is a fork of Python's, whose processes lack `kill`.
    loky = tmp_path / "joblib" / "externals" / "loky"
    loky.mkdir(parents=True)
    (tmp_path / "joblib" / "__init__.py").touch()
    shutil.copy(process_executor.__file__, loky / "process_executor.py")
    (tmp_path / "training.py").write_text(_TRAINING)
    command = [sys.executable, "training.py", store.database.address]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, start_new_session=True) as worker:
        try:
            _, log = worker.communicate(timeout=100)  # The executor's process holds the pipe too.
        finally:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
    assert worker.returncode == 0, log
    assert b"AttributeError" not in log
    assert rows(store.database.address, "SELECT state, attempt FROM runs") == [("pending", 1)]
