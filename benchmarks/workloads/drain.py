"""A pool that works through the tasks in a store."""

import time

from benchmarks.store import Store
from benchmarks.tally import Tally


def run(
    store: Store, *, workers: int, seconds: float, tasks: int, steps: int = 0, result: int | None = None
) -> dict[str, float]:
    store.fill(tasks, steps=steps > 0)
    return measure(store, workers, seconds, tasks, steps, result)


def measure(
    store: Store, workers: int, seconds: float, tasks: int, steps: int, result: int | None = None
) -> dict[str, float]:
    """The rate and the processor time per task, on a store that is filled."""
    tally = Tally(store.watch, tasks, steps=steps, result=result)
    with store.open(workers=workers) as system:
        started_at = time.perf_counter()
        with system.pool(workers, tally.job):
            return tally.window(seconds).metrics(started_at)
