"""A parent that maps over many items, against as many tasks that are spawned in one call and that nobody waits for."""

from __future__ import annotations

import time

from benchmarks.store import Store
from dura import Context

_PATIENCE_SECONDS = 600


def run(store: Store, *, tasks: int, workers: int) -> dict[str, float]:
    """Both times include spawning. The parent also reads all results."""
    with store.open() as system:

        @system.app.task  # type: ignore[untyped-decorator]
        def plain(params: int) -> int:
            return params

        @system.app.task  # type: ignore[untyped-decorator]
        def parent(ctx: Context) -> int:
            return sum(ctx.map("items", plain, range(tasks)))

        with system.workers(workers):
            began = time.perf_counter()
            system.spawn_many(range(tasks - 1))
            # Tasks are claimed in order, so this one ends with the last ones.
            plain.spawn(0).result(timeout=_PATIENCE_SECONDS)
            between = time.perf_counter()
            parent.spawn().result(timeout=_PATIENCE_SECONDS)
            independent, mapped = between - began, time.perf_counter() - between
    return {"ratio": mapped / independent, "map": mapped, "independent": independent}
