"""A process across a network that works through tasks of six steps, an awaited child and a sleep."""

import time

from benchmarks.server_store import ServerStore
from benchmarks.workloads.fleet_worker import wait_for_jobs, with_fleet


def run(store: ServerStore, *, workers: int, tasks: int) -> dict[str, float]:
    """The whole backlog is timed, since the first parent may end only after all the others have begun."""
    store.fill(tasks, steps=True)
    with with_fleet(store, processes=1, workers=workers) as (proxy, jobs):
        before, began = proxy.round_trips, time.perf_counter()
        wait_for_jobs(jobs, tasks)
        seconds = time.perf_counter() - began
        return {"rate": tasks / seconds, "round trips": (proxy.round_trips - before) / tasks}
