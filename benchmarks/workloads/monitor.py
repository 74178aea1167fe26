"""The rate of a pool on a large store while `dura-tui` shows its overview, and without it."""

import time
from collections.abc import Callable

from benchmarks import bulk_rows
from benchmarks.pseudo_terminal import OpenMonitor
from benchmarks.store import Store
from benchmarks.tally import Tally

_WORKERS = 8
_SETTLING = 0.25
"""The share of `seconds` that the pool, and later the monitor, get to finish their start."""


def run(store: Store, *, size: int, seconds: float, may_run_out: bool = False) -> dict[str, float]:
    """The rate without a monitor is the mean of a period before and one after, which cancels a steady drift.

    `may_run_out`: whether the pool may run out of tasks, which makes the rates meaningless.
    """
    rows = bulk_rows.mixed(size)
    store.build(rows)
    tally = Tally(store.watch, rows["pending"])
    with store.open(workers=_WORKERS) as system, system.pool(_WORKERS, tally.job):
        tally.wait_for_first()
        time.sleep(seconds * _SETTLING)
        before = _rate(tally, time.sleep, seconds / 2)
        with OpenMonitor(store.path) as monitor:
            monitor.first_screen()
            monitor.read_for(seconds * _SETTLING)
            beside = _rate(tally, monitor.read_for, seconds)
        after = _rate(tally, time.sleep, seconds / 2)
        if tally.wait_for_all(0) and not may_run_out:
            raise RuntimeError("the pool ran out of tasks: build a larger store")
    return {"no monitor": (before + after) / 2, "open": beside}


def _rate(tally: Tally, wait: Callable[[float], None], seconds: float) -> float:
    began, before = time.perf_counter(), tally.latest
    wait(seconds)
    return (tally.latest - before) / (time.perf_counter() - began)
