"""Many conversations answer at the same time in another process, and each has a reader in this one."""

from __future__ import annotations

import asyncio
import statistics
import time

from benchmarks.adapters import Chat
from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS, TOKENS_PER_SECOND
from benchmarks.workloads.chat_worker import with_worker

_PATIENCE = 60.0


def run(store: Store, *, seconds: float, conversations: int) -> dict[str, float]:
    """The period begins when every reader has a token. A backlog that grows shows as a longer delay in its second half."""
    arrivals: list[tuple[float, float]] = []

    async def read(system: Chat, conversation: str, begun: asyncio.Event) -> None:
        async for due in system.read(conversation):
            arrivals.append((time.perf_counter(), due))
            begun.set()

    async def measure(system: Chat, ids: list[str]) -> tuple[float, float]:
        begun = {each: asyncio.Event() for each in ids}
        for each in ids:
            system.send(each, PATIENCE_SECONDS * TOKENS_PER_SECOND)
        async with asyncio.timeout(_PATIENCE), asyncio.TaskGroup() as group:
            readers = [group.create_task(read(system, *each)) for each in begun.items()]
            for event in begun.values():
                await event.wait()
            began, before = time.perf_counter(), len(arrivals)
            await asyncio.sleep(seconds)
            del arrivals[:before]
            for reader in readers:
                reader.cancel()
            return began, time.perf_counter()

    with with_worker(store) as (system, start):
        began, ended = asyncio.run(measure(system, start(conversations)["ids"]))
    delays, half = [at - due for at, due in arrivals] or [ended - began], len(arrivals) // 2
    return {
        "rate": len(arrivals) / (ended - began),
        "first half": statistics.median(delays[: half + 1]),
        "second half": statistics.median(delays[half:]),
    }
