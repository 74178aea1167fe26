"""The time that a system's command takes to print its help, in a new process."""

from benchmarks.store import Store
from benchmarks.wall_time import median_seconds

ONLY_READS = True
"""There is no durability to read back."""


def run(store: Store, *, starts: int) -> dict[str, float]:
    store.begin()
    return {"seconds": median_seconds(["-m", store.adapter.command, "--help"], starts)}
