"""The median time from the call of spawn in one process to the first line of the handler in another, whose pool is idle.

All processes share the monotonic clock.
"""

import random
import statistics
import time
from queue import Empty, SimpleQueue
from typing import Any

from benchmarks.adapters import Step
from benchmarks.store import Store

_PATIENCE = 30.0
_WORKERS = 8
_LEAST = 5


def run(store: Store, *, seconds: float) -> dict[str, float]:
    """The pauses between spawns are random, so that no polling interval fits them."""
    started: SimpleQueue[float] = SimpleQueue()
    waits: list[float] = []
    pauses = random.Random()

    def job(params: Any, step: Step) -> None:
        took = time.perf_counter() - params
        if not waits:
            store.watch.read_back(mine=True)
        started.put(took)

    with store.open(workers=_WORKERS) as system, system.pool(_WORKERS, job), store.second("spawner") as other:
        other.receive()
        ends = time.perf_counter() + seconds
        while len(waits) <= _LEAST or time.perf_counter() < ends:
            other.send("spawn")
            try:
                waits.append(started.get(timeout=_PATIENCE))
            except Empty:
                raise TimeoutError(f"a task had not started after {_PATIENCE:.0f} s") from None
            time.sleep(pauses.uniform(0.02, 0.1))
        other.send("end")
    return {"seconds": statistics.median(waits[1:])}  # The first also waited for the pool to start.
