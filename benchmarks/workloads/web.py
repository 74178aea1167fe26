"""A second process that spawns tasks at random intervals, as a web process does, and reports how long each call took."""

import json
import random
import sys
import time

from benchmarks.store import Store

_LONGEST_PAUSE = 0.04


def run(store: Store) -> dict[str, float]:
    waits: list[float] = []
    with store.open() as system:
        system.spawn(0)
        print(json.dumps("ready"), flush=True)
        ends = json.loads(sys.stdin.readline())
        while not waits or time.perf_counter() < ends:
            began = time.perf_counter()
            system.spawn(0)
            waits.append(time.perf_counter() - began)
            time.sleep(random.uniform(0, _LONGEST_PAUSE))
    print(json.dumps({"waits": waits, "durability": store.watch.durability()}), flush=True)
    return {}
