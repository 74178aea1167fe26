"""A second worker process for the demo, which exits in the middle of a step as if it had been killed.

The demo's pool takes over its run, and repeats the unfinished step.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from itertools import count

from dura import DurableEngine
from dura_tui.demo.shop import app, world

_STEPS = 2
"""The process dies in the step with this number."""

_MAX_LIFETIME_SECONDS = 30.0
"""Seconds after which the process exits if it has not had enough work to reach its crash."""


def start(path: str) -> subprocess.Popen[bytes]:
    """Start the worker process that will crash, on the store at `path`."""
    return subprocess.Popen(
        [sys.executable, "-m", "dura_tui.demo.second_server", path],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def main(path: str) -> None:
    """Run one worker for the queue `photos`, and exit abruptly in the middle of its second step."""
    steps = count(1)

    def work(seconds: float) -> None:
        time.sleep(seconds)
        if next(steps) == _STEPS:
            os._exit(1)

    world.work = work
    app.use(DurableEngine(path, synchronous="NORMAL", create=False, upgrade=False))
    with app.workers(1, queues=["photos"]):
        time.sleep(_MAX_LIFETIME_SECONDS)


if __name__ == "__main__":
    main(sys.argv[1])
