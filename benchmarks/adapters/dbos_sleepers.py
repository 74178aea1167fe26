"""DBOS's async workflows, of which some sleep between their steps."""

import itertools
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from benchmarks.adapters import STEPS, AsyncStep, Job, dbos_async, echo, no_steps
from benchmarks.adapters.dbos import DBOS
from benchmarks.mixed import SLEEP_SECONDS, sleeps_before

_numbers = itertools.count()


class System(dbos_async.System):
    """DBOS, with numbered workflows."""

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        super().spawn(next(_numbers), steps=steps)

    def sleepers_pool(self, workers: int, job: Job) -> AbstractContextManager[None]:
        async def workflow(params: int, step: AsyncStep) -> None:
            for number in range(STEPS):
                if sleeps_before(params, number):
                    await DBOS.sleep_async(SLEEP_SECONDS)
                await step(f"step {number}", partial(echo, number))
            job(params, no_steps)

        return self.async_pool(workers, workflow)
