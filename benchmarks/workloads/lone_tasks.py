"""What a pool on PostgreSQL spends on tasks that arrive one by one, at random times. Its periodic jobs count too."""

import random
import time
from typing import Final

from benchmarks.server_store import ServerStore
from benchmarks.store import SecondProcess
from benchmarks.tally import Tally
from benchmarks.workloads.fleet_worker import wait_for_jobs, with_fleet

_WORKERS: Final = 8
_WARM_UP_TASKS: Final = 5
"""A session plans its statements for its first tasks."""


def run(store: ServerStore, *, rate: float, seconds: float) -> dict[str, float]:
    """`rate`: tasks per second. The relay that counts round trips would add to the processor time, so there are two pools in turn."""
    store.fill(_WARM_UP_TASKS)
    tasks = max(round(rate * seconds), 2)
    with (
        with_fleet(store, 1, workers=_WORKERS) as (proxy, jobs),
        store.second("spawner", with_time=False) as spawner,
    ):
        spawner.receive()
        wait_for_jobs(jobs, _WARM_UP_TASKS)
        before = proxy.round_trips
        _spawn(spawner, tasks, rate)
        wait_for_jobs(jobs, _WARM_UP_TASKS + tasks)
        round_trips = proxy.round_trips - before

    tally = Tally(store.watch, expected=0)
    with (
        store.open() as system,
        system.pool(_WORKERS, tally.job),
        store.second("spawner", with_time=False) as spawner,
    ):
        spawner.receive()
        _spawn(spawner, _WARM_UP_TASKS, rate)
        wait_for_jobs(lambda: tally.latest, _WARM_UP_TASKS)
        began = time.process_time()
        _spawn(spawner, tasks, rate)
        wait_for_jobs(lambda: tally.latest, _WARM_UP_TASKS + tasks)
        return {"round trips": round_trips / tasks, "cpu": (time.process_time() - began) / tasks}


def _spawn(spawner: SecondProcess, tasks: int, rate: float) -> None:
    pauses = random.Random(tasks)
    for _ in range(tasks):
        time.sleep(pauses.expovariate(rate))
        spawner.send("spawn")
