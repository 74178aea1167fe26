"""Leaves a task running in a store, held by a real pool whose process has been killed."""

import subprocess
import sys
from datetime import datetime

from dura.monitor import Monitor
from dura.records import Want
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import Address

_POOL = """
import sys, threading
from datetime import datetime
from dura import DurableEngine, run_workers

store, lease, now = sys.argv[1:]
engine = DurableEngine(store, clock=lambda: datetime.fromisoformat(now))

def load(engine, task):
    engine.checkpoint(task_id=task.task_id, step_name="charge", fn=int)
    print("charged", flush=True)
    threading.Event().wait()

run_workers(engine, handlers={"load": load}, worker_count=1, claim_timeout_secs=int(lease))
"""


def kill_pool_during_load(store: Address, task_id: str, *, lease_seconds: int, now: datetime) -> None:
    """Let a pool claim the task, which is named `load`, and kill the pool after the step `charge`."""
    command = [sys.executable, "-c", _POOL, str(store), str(lease_seconds), now.isoformat()]
    with forked.Popen(command, stdout=subprocess.PIPE, text=True) as pool:
        try:
            assert pool.stdout.readline() == "charged\n"
        finally:
            pool.kill()
    # A server releases the pool's lock a moment after the process has ended.
    with Monitor(store, clock=lambda: now) as monitor:
        wait_until(lambda: monitor.snapshot(Want(task_id=task_id)).task.worker_gone)
