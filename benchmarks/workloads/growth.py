"""The time and memory of one task, and of one that is a tenth as long."""

import resource
import sys
import time

from benchmarks.store import Store


def run(store: Store, *, shape: str, size: int, in_turn: bool) -> dict[str, float]:
    """Memory is how far the peak of the process has risen since a task of size 1, so the small task runs first."""
    metrics: dict[str, float] = {}
    with store.open() as system, (system.task_in_turn if in_turn else system.long_task)(shape) as complete:
        complete(1)
        before = _peak_bytes()
        for time_key, memory_key, count in (
            ("a tenth of the size", "memory for a tenth", size // 10),
            ("large", "large memory", size),
        ):
            began = time.perf_counter()
            complete(count)
            metrics[time_key] = time.perf_counter() - began
            metrics[memory_key] = _peak_bytes() - before
    return metrics


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
