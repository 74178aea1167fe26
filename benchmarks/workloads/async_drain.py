"""A pool that works through async tasks with steps."""

from __future__ import annotations

from benchmarks.adapters import no_steps
from benchmarks.store import Store
from benchmarks.tally import Tally
from dura import AsyncContext


def run(store: Store, *, workers: int, seconds: float, tasks: int, steps: int) -> dict[str, float]:
    store.fill(tasks, steps=True)
    tally = Tally(store.watch, tasks)

    async def job(ctx: AsyncContext, params: int) -> None:
        for number in range(steps):
            await ctx.step(f"step {number}", _nothing)
        tally.job(params, no_steps)

    with store.open(workers=workers) as system:
        system.app.task(name="steps")(job)
        with system.workers(workers):
            window = tally.window(seconds)
    return {"rate": window.rate, "cpu": window.cpu / window.jobs}


async def _nothing() -> int:
    return 1
