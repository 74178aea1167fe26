"""The time of a claim in a large store, and in one that has only the tasks to be claimed."""

import statistics
import time
from typing import Any

from benchmarks import bulk_rows
from benchmarks.store import Store

_BLOCKS, _BLOCK = 20, 20


def run(store: Store, *, size: int) -> dict[str, float]:
    """The stores take turns, in blocks of claims. The first block of each only warms up."""
    empty = store.beside("empty")
    empty.build({"pending": (_BLOCKS + 1) * _BLOCK})
    store.build(bulk_rows.mixed(size))
    took: dict[str, list[float]] = {"an empty store": [], "large": []}
    with empty.open() as small, store.open() as large:
        for _ in range(_BLOCKS + 1):
            took["an empty store"] += [_claim(small) for _ in range(_BLOCK)]
            took["large"] += [_claim(large) for _ in range(_BLOCK)]
    return {name: statistics.median(seconds[_BLOCK:]) for name, seconds in took.items()}


def _claim(system: Any) -> float:
    began = time.perf_counter()
    if not system.claim():
        raise RuntimeError("there was no task to claim: build a larger store")
    return time.perf_counter() - began
