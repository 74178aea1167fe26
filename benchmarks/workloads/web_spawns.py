"""How long a spawn takes in web processes, while a pool works through a backlog on the same store."""

import math
import statistics
import time
from contextlib import ExitStack

from benchmarks.store import Store
from benchmarks.tally import Tally


def run(
    store: Store, *, workers: int, processes: int, seconds: float, tasks: int, may_run_out: bool = False
) -> dict[str, float]:
    """The pool stops after `seconds`, so a spawn that never gets the lock beside it counts with the time until then."""
    store.fill(tasks)
    tally = Tally(store.watch, tasks)
    with store.open(workers=workers) as system, ExitStack() as stack:
        others = [stack.enter_context(store.second("web")) for _ in range(processes)]
        for other in others:
            other.receive()
        with system.pool(workers, tally.job):
            tally.wait_for_first()
            ends = time.perf_counter() + seconds
            for other in others:
                other.send(ends)
            before = tally.latest
            ran_out = tally.wait_for_all(seconds)
            jobs = tally.latest - before
            if ran_out and not may_run_out:
                raise RuntimeError("the pool ran out of tasks: fill the store with more")
        heard = [other.receive() for other in others]
    for each in heard:
        store.watch.add(each["durability"])
    waits = sorted(wait for each in heard for wait in each["waits"])
    return {
        "p99": waits[math.ceil(0.99 * len(waits)) - 1],
        "median": statistics.median(waits),
        "rate": jobs / seconds,
    }
