"""Processes that work through a backlog across a network."""

import time
from typing import Any

from benchmarks.adapters import LIMIT
from benchmarks.server_store import ServerStore
from benchmarks.workloads.fleet_worker import wait_for_jobs, with_fleet


def run(
    store: ServerStore, *, seconds: float, tasks: int, steps: int = 0, **options: Any
) -> dict[str, float]:
    """The first tasks, which did not have to wait for a limit, are not counted. The period ends early with the last task."""
    store.fill(tasks + LIMIT, steps=steps > 0)
    with with_fleet(store, steps=steps, **options) as (_, jobs):
        wait_for_jobs(jobs, LIMIT)
        before, began = jobs(), time.perf_counter()
        while (done := jobs()) < tasks + LIMIT and time.perf_counter() - began < seconds:
            time.sleep(0.05)
        return {"rate": (done - before) / (time.perf_counter() - began)}
