"""An idle pool in another process, which looks for work only when it is woken."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.stores.stores import Address

_PROGRAM = """
import sys, threading, time
import dura

engine = dura.DurableEngine(sys.argv[1])

def report_when_idle():
    # A pool also wakes its workers while it starts, which would hide a lost notification.
    for _ in range(30):
        time.sleep(0.01)
        while sum(map(len, engine.database.work_signals)) < 2:
            time.sleep(0.01)
    print(dura.__file__, flush=True)

threading.Thread(target=report_when_idle, daemon=True).start()
dura.run_workers(engine, handlers={"remind": lambda *_: None}, worker_count=2, poll_interval=3600.0)
"""


@contextmanager
def idle_pool(path: Address, *, source: Path | None = None) -> Iterator[Path]:
    """Start a pool for the task `remind`, and yield the file of its `dura` when its workers are idle.

    Args:
        path: The store.
        source: The folder `src` of another release. By default, the pool runs today's code.
    """
    environment = os.environ | ({"PYTHONPATH": str(source)} if source else {})
    command = [sys.executable, "-c", _PROGRAM, str(path)]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as program:
        try:
            package = program.stdout.readline().strip()
            assert package, "the pool ended before it was idle"
            yield Path(package)
        finally:
            program.kill()
