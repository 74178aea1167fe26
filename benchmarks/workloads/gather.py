"""An ordinary task that spawns empty children and gathers them, against one that uses `map`."""

import time

from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS
from dura import Context


def run(store: Store, *, workers: int, children: int) -> dict[str, float]:
    """The time for each child, from the parent's spawn to its result. The pool has nothing else to do."""

    def echo(number: int) -> int:
        return number

    def with_gather(ctx: Context, count: int) -> int:
        return sum(ctx.gather(*[child.spawn(number) for number in range(count)]))

    def with_map(ctx: Context, count: int) -> int:
        return sum(ctx.map("children", child, range(count)))

    metrics: dict[str, float] = {}
    with store.open() as system:
        child = system.app.task(echo)
        parents = {"gather": system.app.task(with_gather), "map": system.app.task(with_map)}
        with system.workers(workers):
            for kind, parent in parents.items():
                parent.spawn(children // 10).result(PATIENCE_SECONDS)
                began = time.perf_counter()
                total = parent.spawn(children).result(PATIENCE_SECONDS)
                metrics[kind] = (time.perf_counter() - began) / children
                if total != sum(range(children)):
                    raise RuntimeError(f"the children of {kind} returned {total} in all")
    return metrics
