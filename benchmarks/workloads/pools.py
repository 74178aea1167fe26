"""Several processes that work through the tasks in one store."""

from __future__ import annotations

from benchmarks.store import Store
from benchmarks.workloads.processes import together


def run(store: Store, *, pools: int, workers: int, seconds: float, tasks: int) -> dict[str, float]:
    store.fill(tasks)
    return {"rate": together(store, pools, workers, seconds)}
