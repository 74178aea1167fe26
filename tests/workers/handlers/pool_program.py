"""Handlers, and a program that runs a pool of them: `python pool_program.py STORE [LEASE [GRACE [PROCESSES [WORKERS]]]]`.

The handlers write what they do to the file `ledger` in the folder that their params name: one line each, with the process id.
"""

import logging
import multiprocessing
import os
import re
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from dura import ClaimedTask, DurableEngine, StoreError, run_workers
from dura.workers import worker_threads
from dura.workers.processes import supervisor
from workers.supervisor.appending import append

# However busy the machine is, a process that ends has time to give back its runs.
supervisor._EXIT_SECONDS = worker_threads._HURRIED_GIVE_BACK_SECONDS = 30.0  # type: ignore[misc]

if __name__ in ("__main__", "__mp_main__"):
    logging.basicConfig(level=logging.INFO, format="%(process)d %(message)s")


class WithoutLock(DurableEngine):
    """An engine whose server refuses the session for a pool's lock."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.database.pool_lock = self._refuse  # type: ignore[method-assign]

    def _refuse(self) -> Any:
        raise StoreError("no session for the lock", path=self.db_path)


def note(task: ClaimedTask, line: str) -> None:
    append(Path(task.params["folder"], "ledger"), f"{line} {os.getpid()}")


def wait_for_go(task: ClaimedTask) -> None:
    """Wait for FOLDER/go, for a minute at most."""
    deadline = time.monotonic() + 60
    while not Path(task.params["folder"], "go").exists() and time.monotonic() < deadline:
        time.sleep(0.01)


def pid(engine: DurableEngine, task: ClaimedTask) -> int:
    """Return the process that runs it."""
    return os.getpid()


def hold(engine: DurableEngine, task: ClaimedTask) -> str:
    """Finish a step, begin, wait for FOLDER/go, end."""
    engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: note(task, "first"))
    note(task, "begins")
    wait_for_go(task)
    note(task, "ends")
    return f"attempt {task.attempt}"


def steps(engine: DurableEngine, task: ClaimedTask) -> int:
    """Finish three steps."""
    number = task.params["number"]
    for step in range(3):
        engine.checkpoint(
            task_id=task.task_id, step_name=f"{step}", fn=partial(note, task, f"task-{number}-step-{step}")
        )
    return int(number) * 2


def fork_and_hold(engine: DurableEngine, task: ClaimedTask) -> str:
    """As `hold`, beside a forked child that ends when FOLDER/go exists, whatever happens to this process."""
    if os.fork() == 0:
        wait_for_go(task)
        note(task, "child-ends")
        os._exit(0)
    return hold(engine, task)


def die(engine: DurableEngine, task: ClaimedTask) -> None:
    """Kill the process, as the system does when memory is short."""
    note(task, "begins")
    os.kill(os.getpid(), 9)


def hold_the_interpreter(engine: DurableEngine, task: ClaimedTask) -> None:
    """Hang without ever letting another thread of the process run."""
    note(task, "begins")
    re.match("(a+)+$", "a" * 100 + "b")


def start_a_program(engine: DurableEngine, task: ClaimedTask) -> int:
    """Start a program that SIGTERM should end, and return how it ended."""
    ends_itself = "import os, signal; os.kill(os.getpid(), signal.SIGTERM)"
    return subprocess.run([sys.executable, "-c", ends_itself], check=False).returncode


def end_a_child(engine: DurableEngine, task: ClaimedTask) -> int | None:
    """Fork a child, end it as multiprocessing does, and return how it ended."""
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


HANDLERS = {
    handler.__name__: handler
    for handler in (
        *(pid, hold, steps, fork_and_hold),
        *(die, hold_the_interpreter, start_a_program, end_a_child),
    )
}


def main(
    store: str, lease: str = "3600", grace: str = "30", processes: str = "2", workers: str = "2"
) -> None:
    run_workers(
        DurableEngine(store, create=False),
        handlers=HANDLERS,
        worker_count=int(workers),
        processes=int(processes),
        claim_timeout_secs=float(lease),
        shutdown_grace_secs=float(grace),
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
