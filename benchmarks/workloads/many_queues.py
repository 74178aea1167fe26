"""The time of a claim while many queues have pending tasks, and while a tenth of them have. Nearly all of it is the server's."""

import statistics
import time
from typing import Any, Final

from benchmarks.store import Store

_TASKS_PER_QUEUE: Final = 4
_CLAIMS: Final = 40


def run(store: Store, *, queues: int) -> dict[str, float]:
    """The stores take turns. The first quarter of the claims only warms up."""
    smaller = store.beside("smaller")
    store.fill(_CLAIMS)
    smaller.fill(_CLAIMS)
    with store.open() as many, smaller.open() as few:
        _fill_queues(many, queues)
        _fill_queues(few, queues // 10)
        took = [(_claim(many), _claim(few)) for _ in range(_CLAIMS)][_CLAIMS // 4 :]
    large, small = map(statistics.median, zip(*took, strict=True))
    return {"large": large, "a tenth of the queues": small}


def _fill_queues(system: Any, queues: int) -> None:
    names = [f"tenant {number}" for number in range(queues)] * _TASKS_PER_QUEUE
    system.engine.spawn_many([{"name": "plain", "params": 0, "queue": name, "priority": 1} for name in names])


def _claim(system: Any) -> float:
    began = time.perf_counter()
    if not system.claim():
        raise RuntimeError("there was no task to claim")
    return time.perf_counter() - began
