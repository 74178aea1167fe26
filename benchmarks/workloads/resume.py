"""A parked task with many finished steps, from the emit of its event to its next line."""

import time
from queue import SimpleQueue

from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS, PAUSE_SECONDS, async_reply, reply
from dura import AsyncContext, Context


def run(store: Store, *, turns: int, sleeps: bool) -> dict[str, float]:
    """Another pool resumes the task, so it has to read and replay all steps. `sleeps`: whether one follows each step."""
    waiting: set[str] = set()
    resumed: SimpleQueue[tuple[float, float]] = SimpleQueue()

    def ordinary(ctx: Context) -> None:
        for turn in range(turns):
            ctx.step(f"reply {turn}", reply, turn)
            if sleeps:
                ctx.sleep(f"pause {turn}", PAUSE_SECONDS)
        waiting.add("ordinary")
        ctx.wait_for_event("ordinary")
        resumed.put(_clocks())

    async def on_loop(ctx: AsyncContext) -> None:
        for turn in range(turns):
            await ctx.step(f"reply {turn}", async_reply, turn)
            if sleeps:
                await ctx.sleep(f"pause {turn}", PAUSE_SECONDS)
        waiting.add("async")
        await ctx.wait_for_event("async")
        resumed.put(_clocks())

    metrics: dict[str, float] = {}
    with store.open() as system:
        warm_up = system.app.task(async_reply)
        handles = {"ordinary": system.app.task(ordinary).spawn(), "async": system.app.task(on_loop).spawn()}
        with system.workers(4):
            deadline = time.monotonic() + PATIENCE_SECONDS
            while not all(kind in waiting and each.status() == "sleeping" for kind, each in handles.items()):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the tasks were not parked within {PATIENCE_SECONDS} s")
                time.sleep(0.05)
        with system.workers(4):
            warm_up.spawn(0).result(PATIENCE_SECONDS)
            for kind, handle in handles.items():
                began, cpu_before = _clocks()
                system.app.emit(kind)
                ended, cpu_after = resumed.get(timeout=PATIENCE_SECONDS)
                metrics |= {kind: ended - began, f"{kind} cpu": cpu_after - cpu_before}
                handle.result(PATIENCE_SECONDS)
    return metrics


def _clocks() -> tuple[float, float]:
    return time.perf_counter(), time.process_time()
