"""A second process whose task reports when it has passed its first step, and then waits to be killed."""

import json
import sys
import threading
import time
from typing import Any

from benchmarks.adapters import Step
from benchmarks.store import Store

_WORKERS = 8


def run(store: Store, *, spawn: bool) -> dict[str, float]:
    ran: list[bool] = []
    abandoned = threading.Event()

    def job(params: Any, step: Step) -> None:
        step("first", lambda: ran.append(True))
        now = time.perf_counter()
        store.watch.read_back(mine=True)
        store.watch.read_back(mine=False)
        report = {"at": now, "ran step": bool(ran), "durability": store.watch.durability()}
        print(json.dumps(report), flush=True)
        abandoned.wait()

    with store.open(workers=_WORKERS) as system, system.pool(_WORKERS, job):
        if spawn:
            system.spawn(0, steps=True)
        sys.stdin.read()
        abandoned.set()
    return {}
