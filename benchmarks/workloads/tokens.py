"""Many conversations answer at the same time in another process, and each has a reader in this one."""

import asyncio
import random
import statistics
import time

from benchmarks.adapters import Chat
from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS, TOKENS_PER_SECOND
from benchmarks.workloads.chat_worker import with_worker

_PATIENCE = 60.0

_SEND_SECONDS = 0.01
"""For each message, so that all are sent before the first answer begins."""


def run(store: Store, *, seconds: float, conversations: int) -> dict[str, float]:
    """The period follows a warm-up. A backlog that grows shows as a longer delay in its second half."""
    arrivals: list[tuple[float, float]] = []

    async def read(system: Chat, conversation: str) -> None:
        async for due in system.read(conversation):
            arrivals.append((time.perf_counter(), due))  # noqa: PERF401 - it never ends

    async def measure(system: Chat, ids: list[str]) -> tuple[float, float]:
        begins = time.perf_counter() + len(ids) * _SEND_SECONDS + system.poll_seconds
        for each in ids:
            offset = random.Random().random() / TOKENS_PER_SECOND
            system.send(each, PATIENCE_SECONDS * TOKENS_PER_SECOND, begins + offset)
        readers = asyncio.gather(*(read(system, each) for each in ids))
        await asyncio.sleep(max(begins - time.perf_counter(), 0) + seconds / 4)
        arrivals.clear()
        began = time.perf_counter()
        async with asyncio.timeout(_PATIENCE):
            while time.perf_counter() < began + seconds or not arrivals:
                if (await asyncio.wait([readers], timeout=seconds / 4))[0]:
                    raise RuntimeError(f"the streams have ended: {readers.exception()}")
        ended = time.perf_counter()
        readers.cancel()
        return began, ended

    # The worker ends first, since the loop waits for readers that it may keep from the store.
    with asyncio.Runner() as runner, with_worker(store) as (system, start):
        began, ended = runner.run(measure(system, start(conversations)["ids"]))
    delays, half = [at - due for at, due in arrivals], len(arrivals) // 2
    return {
        "rate": len(arrivals) / (ended - began),
        "first half": statistics.median(delays[: half + 1]),
        "second half": statistics.median(delays[half:]),
    }
