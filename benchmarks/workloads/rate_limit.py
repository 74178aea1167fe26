"""A backlog of tasks under a rate, and one of steps under another, with processes that are killed and with downtime.

A ledger outside the store has the time at which each function began, and another has each run.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable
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

        def start() -> SecondProcess:
            return stack.enter_context(store.second("rated_pool", count=count, per=per))

        defined = define_tasks(system.app, store, count, per)
        pools = _ready([start() for _ in range(processes)], store)
        with system.app.transaction() as tx:
            handles = [tx.spawn(task) for _ in range(tasks) for task in defined]
        before = _kill_in_turn(pools, start, per, periods)
        for pool in pools:
            pool.kill()
        time.sleep(_DOWNTIME * per)
        pools = _ready([start() for _ in range(processes)], store)
        after = _kill_in_turn(pools, start, per, periods)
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


def _ready(pools: list[SecondProcess], store: Store) -> list[SecondProcess]:
    """Let the pools begin together, once Python has started in each."""
    for pool in pools:
        store.watch.add(pool.receive())
    for pool in pools:
        pool.send("begin")
    return pools


def _kill_in_turn(
    pools: list[SecondProcess], start: Callable[[], SecondProcess], per: float, periods: int
) -> float:
    """Replace the oldest process after every period but the last. Returns when the first period began."""
    began = time.monotonic()
    for period in range(1, periods + 1):
        time.sleep(max(0.0, began + period * per - time.monotonic()))
        if period < periods:
            pools.pop(0).kill()
            pools.append(start())
            pools[-1].send("begin")
    return began


def _within(calls: list[float], began: float, seconds: float) -> int:
    return bisect_left(calls, began + seconds) - bisect_left(calls, began)
