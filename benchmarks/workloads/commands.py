"""The time that everyday commands take on a small store, each in a new process."""

from typing import Final

from benchmarks.store import Store
from benchmarks.wall_time import median_seconds

ONLY_READS = True
"""Only the commands' own processes write, with dura's default durability."""

_TASKS: Final = 20


def run(store: Store, *, starts: int) -> dict[str, float]:
    store.fill(_TASKS)
    store.begin()
    dura = ["-m", store.adapter.command]
    return {
        "emit": median_seconds(lambda number: [*dura, "emit", store.path, f"event {number}"], starts),
        "status": median_seconds([*dura, "status", store.path], starts),
        "tasks": median_seconds([*dura, "tasks", store.path], starts),
    }
