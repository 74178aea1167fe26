"""A backlog of tasks under a rate, and one of steps under another, with processes that are killed and with downtime.

A ledger outside the store has the time at which each function began, and another has each run.
"""

import time
from bisect import bisect_left
from contextlib import ExitStack
from typing import Final

from benchmarks.store import SecondProcess, Store
from benchmarks.workloads.rated_pool import KINDS, define_tasks, read_ledger

_DOWNTIME: Final = 2
"""In periods. So many turns pass while no process runs that the limit would be exceeded if all were taken at once."""

_PATIENCE: Final = 60.0
"""Seconds to wait for each of the last tasks."""


def run(store: Store, *, processes: int, count: int, per: float, periods: int) -> dict[str, float]:
    """`periods`: for how many the use is measured before the downtime, and again after it."""
    tasks = count * (2 * periods + 1)
    store.fill(0)
    with store.open() as system, ExitStack() as stack:

        def start() -> list[SecondProcess]:
            """The processes and their replacements, each waiting for the word to begin."""
            started = [
                stack.enter_context(store.second("rated_pool", count=count, per=per))
                for _ in range(processes + periods - 1)
            ]
            for pool in started:
                store.watch.add(pool.receive())
            return started

        defined = define_tasks(system.app, store, count, per)
        pools = start()
        with system.app.transaction() as tx:
            handles = [tx.spawn(task) for _ in range(tasks) for task in defined]
        before = _kill_in_turn(pools, processes, per)
        for pool in pools:
            pool.kill()
        time.sleep(_DOWNTIME * per)
        pools = start()
        after = _kill_in_turn(pools, processes, per)
        for handle in handles:
            handle.result(_PATIENCE)
        metrics = {}
        for kind in KINDS:
            calls = read_ledger(store, kind)
            used = sum(_within(calls, began, periods * per) for began in (before, after))
            metrics[f"{kind} busiest"] = max(_within(calls, began, per) for began in calls) / count
            metrics[f"{kind} used"] = used / (2 * periods * count)
            metrics[f"{kind} runs"] = len(read_ledger(store, f"{kind}-runs")) / tasks
    return metrics


def _kill_in_turn(pools: list[SecondProcess], processes: int, per: float) -> float:
    """Let so many pools work, and replace the oldest after each period until all have worked. Returns when the first began."""
    for pool in pools[:processes]:
        pool.send("begin")
    began = time.monotonic()
    for oldest, replacement in zip(pools, pools[processes:], strict=False):
        time.sleep(per)
        oldest.kill()
        replacement.send("begin")
    time.sleep(per)
    return began


def _within(calls: list[float], began: float, seconds: float) -> int:
    return bisect_left(calls, began + seconds) - bisect_left(calls, began)
