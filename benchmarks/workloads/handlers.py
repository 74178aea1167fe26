"""Handlers that wait, for a network or a disk, as most handlers do."""

import random
import time
from typing import Any

from benchmarks.adapters import Step
from benchmarks.store import Store
from benchmarks.tally import Tally


def run(store: Store, *, workers: int, seconds: float, wait: float) -> dict[str, float]:
    """`wait`: how many seconds a handler waits on average. It varies by half, or all workers would finish together."""
    tasks = round(1.5 * seconds * workers / wait) + 2 * workers
    store.fill(tasks)
    tally = Tally(store.watch, tasks)

    def job(params: Any, step: Step) -> None:
        time.sleep(wait * random.uniform(0.5, 1.5))
        tally.job(params, step)

    with store.open(workers=workers) as system, system.pool(workers, job):
        window = tally.window(seconds)
    return {"rate": window.rate}
