"""Pools and engines that stand for several machines."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from dura import DurableEngine, run_workers
from dura.workers.run_handler import Handler
from support.processes.waiting import wait_until

HOUR: Final = 3600

_MACHINE: Final = """
import datetime, socket, sys, time
address, name, ahead = sys.argv[1], sys.argv[2], int(sys.argv[3])

class Skewed(datetime.datetime):
    @classmethod
    def now(cls, tz=None):
        return cls.fromtimestamp(time.time(), tz)

true_ns = time.time_ns
time.time_ns = lambda: true_ns() + ahead * 10**9
time.time = lambda: time.time_ns() / 1e9
datetime.datetime, socket.gethostname = Skewed, lambda: name
from dura import DurableEngine, run_workers

def hang(engine, task):
    if not task.reclaims:
        time.sleep(600)
    return name

def nap(engine, task):
    engine.sleep(run_id=task.run_id, task_id=task.task_id, step_name="nap", seconds=task.params)
    return engine.now().timestamp()

handlers = {"hang": hang, "nap": nap}
run_workers(DurableEngine(address), handlers=handlers, worker_count=2, claim_timeout_secs=600, queues=["default", name])
"""


@contextmanager
def machine(address: str, name: str, *, ahead: int = 0) -> Iterator[subprocess.Popen[bytes]]:
    """A pool in a process with a host name and a queue of its own, and a clock that is so many seconds ahead."""
    with subprocess.Popen([sys.executable, "-c", _MACHINE, address, name, str(ahead)]) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def pool(engine: DurableEngine, job: Handler, **options: Any) -> Iterator[None]:
    """A pool for tasks named `job`, inside the block. By default, no lease expires."""
    stop = threading.Event()
    options = {"worker_count": 2, "claim_timeout_secs": HOUR, "shutdown_grace_secs": HOUR, **options}
    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(
            run_workers, engine, handlers={"job": job}, handle_signals=False, stop_event=stop, **options
        )
        try:
            yield
        finally:
            stop.set()
            ended.result(60)


def spawn(engine: DurableEngine, **options: Any) -> str:
    """Spawn a task that has only one attempt, and return its id."""
    return engine.spawn_task(**{"name": "job", "params": None, "max_attempts": 1, **options}).task_id


def reaches(engine: DurableEngine, task_id: str, state: str = "completed") -> Any:
    """Wait until a task has this state, and return its result."""
    wait_until(lambda: engine.get_task(task_id).state in (state, "failed"))
    task = engine.get_task(task_id)
    assert task.state == state, task
    return task.result
