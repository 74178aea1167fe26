"""What processes cost the server once they have finished a few tasks, and have nothing more to do."""

import time
from typing import Any, Final

from benchmarks.server_store import ServerStore
from benchmarks.workloads.fleet_worker import wait_for_jobs, with_fleet

_TASKS_PER_PROCESS: Final = 20


def run(store: ServerStore, *, processes: int, seconds: float, **options: Any) -> dict[str, float]:
    store.fill(tasks := _TASKS_PER_PROCESS * processes)
    with with_fleet(store, processes, **options) as (proxy, jobs):
        wait_for_jobs(jobs, tasks)
        time.sleep(seconds / 10)
        before, began = proxy.round_trips, time.perf_counter()
        time.sleep(seconds)
        rate = (proxy.round_trips - before) / (time.perf_counter() - began)
        jobs()  # Fails if a process has ended.
        return {"round trips": rate, "connections": proxy.connections, "peak": proxy.most_connections}
