"""A pool that works through async tasks, and for comparison through the same tasks as ordinary functions."""

import time
from typing import Any, Final

from benchmarks.adapters import AsyncStep, no_steps
from benchmarks.store import Store
from benchmarks.tally import Tally
from benchmarks.workloads.drain import measure

_LONGER_FOR_PEERS: Final = 4
"""A hundred tasks with steps end in a wave. DBOS needs seconds for one, and a shorter period would understate its rate."""


def run(store: Store, *, workers: int, seconds: float, tasks: int, steps: int = 0) -> dict[str, float]:
    """Only dura's tasks with steps are compared with ordinary ones."""
    store.fill(tasks, steps=steps > 0)
    metrics = {}
    if store.ours and steps:
        other = store.beside("ordinary")
        other.fill(tasks, steps=True)
        metrics["ordinary tasks"] = measure(other, workers, seconds, tasks, steps)["rate"]
    elif steps:
        seconds *= _LONGER_FOR_PEERS
    tally = Tally(store.watch, tasks)
    names = [f"step {number}" for number in range(steps)]

    async def job(params: Any, step: AsyncStep) -> None:
        for name in names:
            await step(name, _nothing)
        tally.job(params, no_steps)

    with store.open(workers=workers) as system:
        started_at = time.perf_counter()
        with system.async_pool(workers, job):
            return metrics | tally.window(seconds).metrics(started_at)


async def _nothing() -> int:
    return 1
