"""An ordinary task that waits briefly many times, in an otherwise idle pool."""

import statistics
import time
from queue import SimpleQueue
from typing import Final

from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS, reply
from dura import Context

_WAIT_SECONDS: Final = 0.002


def run(store: Store, *, waits: int, tasks: int) -> dict[str, float]:
    """For each kind of wait, the medians of a task's time and of how often its function starts."""
    starts: list[None] = []
    asked: SimpleQueue[int] = SimpleQueue()

    def sleeps(ctx: Context) -> None:
        starts.append(None)
        for number in range(waits):
            ctx.sleep(f"sleep {number}", _WAIT_SECONDS)

    def replies(ctx: Context) -> None:
        starts.append(None)
        for number in range(waits):
            ctx.step(f"ask {number}", asked.put, number)
            ctx.receive(f"reply {number}")

    def children(ctx: Context) -> None:
        starts.append(None)
        for number in range(waits):
            child.spawn(number).result()

    def complete(kind: str) -> tuple[float, int]:
        starts.clear()
        began = time.perf_counter()
        handle = parents[kind].spawn()
        for _ in range(waits if kind == "replies" else 0):
            number = asked.get(timeout=PATIENCE_SECONDS)
            time.sleep(_WAIT_SECONDS)
            handle.send(number)
        handle.result(PATIENCE_SECONDS)
        return time.perf_counter() - began, len(starts)

    metrics: dict[str, float] = {}
    with store.open() as system:
        child = system.app.task(reply)
        parents = {each.__name__: system.app.task(each) for each in (sleeps, replies, children)}
        with system.workers(4):
            for kind in parents:
                complete(kind)
                seconds, counts = zip(*(complete(kind) for _ in range(tasks)), strict=True)
                metrics |= {kind: statistics.median(seconds), f"{kind} starts": statistics.median(counts)}
    return metrics
