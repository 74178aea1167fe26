"""dura's functions with a context: the layer on the engine that applications use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar

from benchmarks.adapters import Job, no_steps
from benchmarks.adapters.shared import Engine
from benchmarks.turn import PATIENCE_SECONDS, PAUSE_SECONDS, async_reply
from dura import AsyncContext, Context, Dura, DurableEngine


class System(Engine):
    """An application with two tasks."""

    fastest: ClassVar[str] = "NORMAL"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        super().__init__(DurableEngine(path, synchronous=synchronous))
        self.app = Dura(path)
        self.app.use(self.engine)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        """Run a pool with the job as two tasks: `plain` has no context, `steps` has one."""

        @self.app.task
        def plain(params: int) -> None:
            job(params, no_steps)

        @self.app.task
        def steps(ctx: Context, params: int) -> None:
            job(params, ctx.step)

        with self.workers(workers):
            yield

    @contextmanager
    def workers(self, workers: int, concurrency: int = 100) -> Iterator[None]:
        """Run a pool for the application's tasks."""
        with self.app.workers(workers, concurrency=concurrency):
            yield
        # The pool has closed all connections. This opens the one that writes, so that its durability can be read back.
        self.engine.database.write(lambda tx: None)

    @contextmanager
    def long_task(self, shape: str) -> Iterator[Callable[[int], None]]:
        """Run a pool. Gives a function that completes an async task with so many `turns`, `steps` or `children`."""
        child = self.app.task(async_reply)

        @self.app.task
        async def turns(ctx: AsyncContext, size: int) -> None:
            for turn in range(size):
                await ctx.step(f"reply {turn}", async_reply, turn)
                await ctx.sleep(f"pause {turn}", PAUSE_SECONDS)

        @self.app.task
        async def steps(ctx: AsyncContext, size: int) -> None:
            await asyncio.gather(*(ctx.step(f"reply {each}", async_reply, each) for each in range(size)))

        @self.app.task
        async def children(ctx: AsyncContext, size: int) -> None:
            async def call(number: int) -> str:
                handle = await ctx.scope(str(number)).spawn(child, number)
                return await handle.aresult()

            await asyncio.gather(*map(call, range(size)))

        with self.workers(4):
            yield lambda size: self.app.tasks[shape].spawn(size).result(PATIENCE_SECONDS)

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self.spawn_many([params], steps=steps)

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        """Spawn several tasks in one call."""
        name = "steps" if steps else "plain"
        self.engine.spawn_many(
            [{"name": name, "params": {"params": each}, "undoes": steps} for each in params]
        )
