"""dura with tasks that wait between their steps. Each task calls the job once, at its end."""

import itertools
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any

from benchmarks.adapters import STEPS, Job, dura_app, echo, no_steps
from benchmarks.mixed import HALF_OF_STEPS, SLEEP_SECONDS, same, sleeps_before
from dura import AsyncContext, Context

_numbers = itertools.count()


class System(dura_app.System):
    """An application whose tasks are numbered."""

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        super().spawn_many([next(_numbers) for _ in params], steps=steps)

    def sleepers_pool(self, workers: int, job: Job) -> AbstractContextManager[None]:
        """Run async tasks, of which some sleep."""

        @self.app.task
        async def steps(ctx: AsyncContext, params: int) -> None:
            for number in range(STEPS):
                if sleeps_before(params, number):
                    await ctx.sleep("pause", SLEEP_SECONDS)
                await ctx.step(f"step {number}", echo, number)
            job(params, no_steps)

        return self.workers(workers)

    def fleet_pool(self, workers: int, job: Job, *, limited: bool) -> AbstractContextManager[None]:
        """Run ordinary tasks that wait for a child and sleep."""

        @self.app.task
        def child(number: int) -> int:
            return number

        @self.app.task
        def steps(ctx: Context, params: int) -> None:
            for number in range(HALF_OF_STEPS):
                ctx.step(f"before {number}", same, number)
            child.spawn(params).result()
            ctx.sleep("pause", SLEEP_SECONDS)
            for number in range(HALF_OF_STEPS):
                ctx.step(f"after {number}", same, number)
            job(params, no_steps)

        return self.workers(workers)
