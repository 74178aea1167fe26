"""Tasks spawned one by one, by one thread."""

import time

from benchmarks.store import Store


def run(store: Store, *, seconds: float) -> dict[str, float]:
    with store.open() as system:
        system.spawn(0)
        store.watch.read_back(mine=True)
        count, began = 0, time.perf_counter()
        while (took := time.perf_counter() - began) < seconds:
            system.spawn(count)
            count += 1
    return {"rate": count / took}
