"""A second process that spawns a task for each message, with the time of the call as params."""

import json
import sys
import time

from benchmarks.store import Store


def run(store: Store, *, with_time: bool = True) -> dict[str, float]:
    """Without `with_time`, the params are 0, as in a filled store."""
    with store.open() as system:
        print(json.dumps("ready"), flush=True)
        for line in sys.stdin:
            if json.loads(line) != "spawn":
                break
            system.spawn(time.perf_counter() if with_time else 0)
    return {}
