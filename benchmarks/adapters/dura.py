"""dura, by its public API."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar

from benchmarks.adapters import Job
from benchmarks.adapters.shared import Engine, handlers
from dura import DurableEngine, run_workers


class System(Engine):
    """dura."""

    fastest: ClassVar[str] = "NORMAL"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        super().__init__(DurableEngine(path, synchronous=synchronous))

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        stop = threading.Event()
        terms = {"handle_signals": False, "stop_event": stop, "worker_count": workers}
        pool = threading.Thread(
            target=run_workers, args=(self.engine,), kwargs={"handlers": handlers(job), **terms}
        )
        pool.start()
        try:
            yield
        finally:
            stop.set()
            pool.join()

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        """Spawn several tasks in one call."""
        name = "steps" if steps else "plain"
        self.engine.spawn_many([{"name": name, "params": each} for each in params])
