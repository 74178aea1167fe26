"""dura's functions with a context: the layer on the engine that applications use."""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from queue import SimpleQueue
from typing import Any, ClassVar, Final

from benchmarks.adapters import CONCURRENCY, AsyncJob, Job, no_steps
from benchmarks.adapters.shared import Engine
from benchmarks.turn import PATIENCE_SECONDS, PAUSE_SECONDS, async_reply, reply
from dura import AsyncContext, Context, Dura, DurableEngine

_SENDER_PAUSE: Final = 0.002
"""Seconds from the receipt of a message to the next one, so that the task has to wait for each."""


class System(Engine):
    """An application with two tasks."""

    fastest: ClassVar[str] = "NORMAL"
    script: ClassVar[str] = "spawn_with_dura.py"
    command: ClassVar[str] = "dura"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        super().__init__(DurableEngine(path, synchronous=synchronous))
        self.app = Dura(path)
        self.app.use(self.engine)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        """Run a pool with the job as two tasks: `plain` has no context, `steps` has one."""

        @self.app.task
        def plain(params: int) -> int | None:
            return job(params, no_steps)

        @self.app.task
        def steps(ctx: Context, params: int) -> None:
            job(params, ctx.step)

        with self.workers(workers):
            yield

    def fleet_pool(self, workers: int, job: Job, *, limited: bool) -> AbstractContextManager[None]:
        assert not limited, "a limit is set by the spawn: use the adapter dura_limited"
        return self.pool(workers, job)

    @contextmanager
    def async_pool(self, workers: int, job: AsyncJob) -> Iterator[None]:
        """The same with async tasks."""

        @self.app.task
        async def plain(params: int) -> None:
            await job(params, no_steps)

        @self.app.task
        async def steps(ctx: AsyncContext, params: int) -> None:
            await job(params, ctx.step)

        with self.workers(workers):
            yield

    @contextmanager
    def workers(self, workers: int, concurrency: int = CONCURRENCY) -> Iterator[None]:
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

    @contextmanager
    def task_in_turn(self, shape: str) -> Iterator[Callable[[int], None]]:
        """Run a pool. Gives a function that completes an ordinary task that waits for so many `children` or `messages` in turn."""
        child = self.app.task(reply)
        received: SimpleQueue[None] = SimpleQueue()
        seen: set[tuple[int, int]] = set()

        @self.app.task
        def children(ctx: Context, size: int) -> None:
            for number in range(size):
                child.spawn(number).result()

        @self.app.task
        def messages(ctx: Context, size: int) -> None:
            for number in range(size):
                ctx.receive(f"message {number}")
                if (size, number) not in seen:  # A replay gets here again.
                    seen.add((size, number))
                    received.put(None)

        def complete(size: int) -> None:
            handle = self.app.tasks[shape].spawn(size)
            for number in range(size if shape == "messages" else 0):
                time.sleep(_SENDER_PAUSE)
                handle.send(number)
                received.get(timeout=PATIENCE_SECONDS)
            handle.result(PATIENCE_SECONDS)

        with self.workers(4):
            yield complete

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self.spawn_many([params], steps=steps)

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        """Spawn several tasks in one call."""
        name = "steps" if steps else "plain"
        self.engine.spawn_many(
            [{"name": name, "params": {"params": each}, "undoes": steps} for each in params]
        )
