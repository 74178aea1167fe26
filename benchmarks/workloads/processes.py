"""Four processes of two workers on one file, against one process of eight."""

import time
from contextlib import ExitStack

from benchmarks.store import Store

_HEAD_START = 0.1
"""Seconds between the message to the pools and the period in which they count."""


def run(store: Store, *, seconds: float, tasks: int) -> dict[str, float]:
    other = store.beside("other")
    store.fill(tasks)
    other.fill(tasks)
    return {"1 process of 8": _together(store, 1, 8, seconds), "four": _together(other, 4, 2, seconds)}


def _together(store: Store, pools: int, workers: int, seconds: float) -> float:
    with ExitStack() as stack:
        others = [stack.enter_context(store.second("pool", workers=workers)) for _ in range(pools)]
        for other in others:
            other.receive()
        begins = time.perf_counter() + _HEAD_START
        for other in others:
            other.send([begins, begins + seconds])
        heard = [other.receive() for other in others]
    for each in heard:
        store.watch.add(each["durability"])
    latest = max(each["latest"] for each in heard)
    if latest > begins + seconds:
        latest = begins + seconds
    return float(sum(each["jobs"] for each in heard) / (latest - begins))
