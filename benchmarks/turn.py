"""One turn of a long task, as in a conversation: a step that returns a reply, then a short sleep."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

PAUSE_SECONDS: Final = 0.005

TOKENS_PER_SECOND: Final = 50

PATIENCE_SECONDS: Final = 300
"""How long a whole task may take."""


def reply(turn: int) -> str:
    return f"{turn:x>500}"


async def async_reply(turn: int) -> str:
    return reply(turn)


async def stream_reply(tokens: int, not_before: float, publish: Callable[[float], Awaitable[None]]) -> str:
    """Publish tokens at a model's pace. Each is the time at which it was due, so a publisher that falls behind counts as a delay."""
    began = not_before or time.perf_counter()
    for number in range(tokens):
        due = began + number / TOKENS_PER_SECOND
        if number or not_before:
            await asyncio.sleep(due - time.perf_counter())
        await publish(due)
    return reply(tokens)
