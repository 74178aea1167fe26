"""From a request to the result of a task with five steps, which another process executes: for one caller, and for many."""

import asyncio
import random
import statistics
import time

from benchmarks.adapters import STEPS, Call, Calls, Ports
from benchmarks.memory import resident_bytes
from benchmarks.store import Store

_PATIENCE = 90.0


def run(store: Store, *, seconds: float, callers: int, pause: float = 0.0) -> dict[str, float]:
    with (
        store.open() as system,
        system.server() as (servers, ports),
        store.second("call_worker", ports=ports) as worker,
    ):
        try:
            metrics = system.run(_measure(system, ports, seconds, callers, pause))
            worker.send("report")
            answer = worker.receive()
        finally:
            worker.kill()
        store.watch.add(answer["durability"])
        return {**metrics, "memory": answer["memory"] + sum(map(resident_bytes, servers))}


async def _measure(
    system: Calls, ports: Ports, seconds: float, callers: int, pause: float
) -> dict[str, float]:
    async with asyncio.timeout(_PATIENCE), system.client(ports) as call:
        await call()  # It returns when the worker has started.
        await _times(call, 1, seconds / 10)  # Each measurement has a warm-up.
        single = await _times(call, 1, seconds / 3)
        await _times(call, callers, 0)
        began = time.perf_counter()
        tasks = len(await _times(call, callers, seconds, pause))
        return {"rate": tasks / (time.perf_counter() - began), "seconds": statistics.median(single)}


async def _times(call: Call, callers: int, seconds: float, pause: float = 0.0) -> list[float]:
    """How long each task took. Every caller requests one task after the other for so many seconds, and at least one.

    Between two requests, a caller sleeps for a random time of `pause` seconds on average.
    """
    took: list[float] = []
    ends, pauses = time.perf_counter() + seconds, random.Random(0)

    async def caller() -> None:
        while True:
            began = time.perf_counter()
            if (result := await call()) != sum(range(STEPS)):
                raise RuntimeError(f"a task returned {result!r}, which is not the sum of its steps")
            took.append(time.perf_counter() - began)
            if time.perf_counter() >= ends:
                return
            if pause:
                await asyncio.sleep(pauses.expovariate(1 / pause))

    await asyncio.gather(*(caller() for _ in range(callers)))
    return took
