"""The time from the start of `dura-tui` to its first screen with data, on a large store and on an empty one."""

import statistics

from benchmarks import bulk_rows
from benchmarks.pseudo_terminal import OpenMonitor
from benchmarks.store import Store

ONLY_READS = True
"""There is no durability to read back."""


def run(store: Store, *, size: int, starts: int) -> dict[str, float]:
    empty = store.beside("empty")
    empty.build({})
    store.build(bulk_rows.mixed(size))
    store.begin()
    _start(empty)  # compiles the modules
    small, large = zip(*((_start(empty), _start(store)) for _ in range(starts)), strict=True)
    return {"an empty store": statistics.median(small), "large": statistics.median(large)}


def _start(store: Store) -> float:
    with OpenMonitor(store.path) as monitor:
        return monitor.first_screen()
