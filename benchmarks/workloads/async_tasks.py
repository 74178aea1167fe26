"""Async tasks that each wait for a server, all at the same time on one event loop."""

import asyncio
import time

from benchmarks.store import Store


def run(store: Store, *, tasks: int, wait: float) -> dict[str, float]:
    """`wait`: how many seconds each task waits."""
    with store.open() as system:

        @system.app.task  # type: ignore[untyped-decorator]
        async def fetch(number: int) -> int:
            await asyncio.sleep(wait)
            return number

        handles = [fetch.spawn(number) for number in range(tasks)]
        began = time.perf_counter()
        with system.workers(4, tasks):
            for handle in handles:
                handle.result()
            return {"seconds": time.perf_counter() - began}
