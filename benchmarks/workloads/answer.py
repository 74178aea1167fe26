"""The median time from the call of send to the first token of the answer. Another process executes the conversation."""

import asyncio
import random
import statistics
import time
from collections.abc import AsyncIterator

from benchmarks.adapters import Chat
from benchmarks.store import Store
from benchmarks.workloads.chat_worker import with_worker

_TOKENS = 3
_LEAST = 3
_PATIENCE = 90.0


def run(store: Store, *, seconds: float, samples: int, turn: int, late_turn: int) -> dict[str, float]:
    """Each sample of `turn` has a conversation of its own. Those of `late_turn` follow each other, and only dura has them."""

    async def measure(system: Chat, long: str, short: list[str]) -> dict[str, float]:
        waits: list[float] = []
        ends = time.perf_counter() + seconds
        for conversation in short:
            waits.append(await _answer(system, conversation, await _reach(system, conversation, turn)))
            if len(waits) >= _LEAST and time.perf_counter() > ends:
                break
        metrics = {"turn 10": statistics.median(waits)}
        if store.ours:
            tokens = await _reach(system, long, late_turn)
            metrics["turn 300"] = statistics.median([await _answer(system, long, tokens) for _ in short])
        return metrics

    with with_worker(store) as (system, start):
        long, *short = start(1 + samples)["ids"]
        return asyncio.run(asyncio.wait_for(measure(system, long, short), _PATIENCE))


async def _reach(system: Chat, conversation: str, turn: int) -> AsyncIterator[float]:
    """Have the turns before this one. Returns the rest of the stream."""
    for _ in range(turn - 1):
        system.send(conversation, 1)
    tokens = system.read(conversation)
    for _ in range(turn - 1):
        await anext(tokens)
    return tokens


async def _answer(system: Chat, conversation: str, tokens: AsyncIterator[float]) -> float:
    """The reader waits already. The pause before the message is random, so that no polling interval fits it."""
    first = asyncio.ensure_future(anext(tokens))
    await system.until_idle()
    await asyncio.sleep(random.Random().uniform(0.1, 0.15 + system.poll_seconds))
    began = time.perf_counter()
    system.send(conversation, _TOKENS)
    await first
    took = time.perf_counter() - began
    for _ in range(_TOKENS - 1):
        await anext(tokens)
    return took
