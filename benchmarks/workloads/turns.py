"""One async task of many turns, from its spawn to its result."""

import time

from benchmarks.store import Store


def run(store: Store, *, turns: int) -> dict[str, float]:
    with store.open() as system, system.long_task("turns") as complete:
        complete(1)
        began = time.perf_counter()
        complete(turns)
        seconds = time.perf_counter() - began
    return {"seconds": seconds}
