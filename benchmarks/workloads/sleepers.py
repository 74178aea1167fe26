"""A pool that works through async tasks of five steps, of which one in ten also sleeps."""

import time
from typing import Final

from benchmarks.store import Store
from benchmarks.tally import Tally

_PATIENCE_SECONDS: Final = 100


def run(store: Store, *, workers: int, tasks: int, of_peers: int) -> dict[str, float]:
    """The whole backlog is timed, since a task that has slept may go on only after all the others."""
    tasks = tasks if store.ours else of_peers
    store.fill(tasks, steps=True)
    tally = Tally(store.watch, tasks)
    with store.open(workers=workers) as system:
        began, cpu = time.perf_counter(), time.process_time()
        with system.sleepers_pool(workers, tally.job):
            if not tally.wait_for_all(_PATIENCE_SECONDS):
                raise TimeoutError(f"only {tally.latest} of {tasks} jobs ran within {_PATIENCE_SECONDS} s")
            return {"rate": tasks / (tally.ended_at - began), "cpu": (time.process_time() - cpu) / tasks}
