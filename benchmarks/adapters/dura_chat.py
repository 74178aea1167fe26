"""Conversations on dura, with its defaults."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from itertools import count
from typing import ClassVar

from benchmarks.turn import stream_reply
from dura import AsyncContext, Dura, DurableEngine

_BULK = 500


async def chat(ctx: AsyncContext) -> None:
    async def publish(token: float) -> None:
        ctx.publish(token)

    for turn in count():
        tokens, not_before = await ctx.receive(f"message {turn}")
        await ctx.step(f"reply {turn}", stream_reply, tokens, not_before, publish)


class System:
    """See `Chat`."""

    fastest: ClassVar[str] = "NORMAL"
    poll_seconds: ClassVar[float] = 0.0

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._app, self._workers = Dura(path), workers
        self._app.use(DurableEngine(path, synchronous=synchronous))
        self._chat = self._app.task(chat)

    @contextmanager
    def serving(self) -> Iterator[None]:
        with self._app.workers(self._workers):
            yield

    async def start(self, conversations: int) -> list[str]:
        started: list[str] = []
        while left := min(conversations - len(started), _BULK):
            new = self._app.engine.spawn_many([{"name": "chat", "params": {}, "undoes": True}] * left)
            started += [each.task_id for each in new]
        await self.until_idle()
        return started

    async def until_idle(self) -> None:
        counts = self._app.engine.task_counts_by_state
        while any(number for state, number in counts().items() if state != "sleeping"):
            await asyncio.sleep(0.05)

    def send(self, conversation: str, tokens: int, not_before: float = 0.0) -> None:
        self._chat.handle(conversation).send([tokens, not_before])

    async def read(self, conversation: str) -> AsyncIterator[float]:
        async for item in self._chat.handle(conversation).astream(float):
            yield item.value

    def close(self) -> None:
        self._app.engine.close()
