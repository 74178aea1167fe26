"""The time from `kill -9` of a worker until a new process has resumed its task, the start of that process included."""

import time

from benchmarks.store import Store


def run(store: Store) -> dict[str, float]:
    with store.second("killed", spawn=True) as first:
        first.receive()
        killed_at = time.perf_counter()
        first.kill()
    with store.second("killed", spawn=False) as second:
        resumed = second.receive()
        second.kill()
    if resumed["ran step"]:
        raise RuntimeError("the finished step ran again")
    store.watch.add(resumed["durability"])
    return {"seconds": resumed["at"] - killed_at}
