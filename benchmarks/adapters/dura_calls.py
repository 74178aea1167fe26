"""Callers that wait for the results of tasks on dura, with its defaults."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from benchmarks.adapters import STEPS, Call, Ports, echo
from dura import AsyncContext, Dura, DurableEngine


async def steps(ctx: AsyncContext) -> int:
    return sum([await ctx.step(f"step {each}", echo, each) for each in range(STEPS)])


class System:
    """See `Calls`."""

    run = staticmethod(asyncio.run)

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._app = Dura(path)
        self._app.use(DurableEngine(path, synchronous=synchronous))
        self._steps = self._app.task(steps)

    @contextmanager
    def server(self) -> Iterator[tuple[list[int], Ports]]:
        yield [], {}

    async def work(self, ports: Ports) -> None:
        with self._app.workers():
            await asyncio.Event().wait()

    @asynccontextmanager
    async def client(self, ports: Ports) -> AsyncIterator[Call]:
        async def call() -> int:
            handle = await self._steps.aspawn()
            return await handle.aresult()

        yield call

    def close(self) -> None:
        self._app.engine.close()
