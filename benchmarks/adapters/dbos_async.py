"""DBOS's async workflows from a queue, on PostgreSQL or on a file that was switched to a write-ahead log."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from benchmarks.adapters import CONCURRENCY, AsyncJob
from benchmarks.adapters.dbos import DBOS, POLL_SECONDS, QUEUE
from benchmarks.adapters.dbos import System as Ordinary
from benchmarks.adapters.dbos_wal import switch_to_wal

_jobs: list[AsyncJob] = []


@DBOS.step()  # type: ignore[untyped-decorator]
async def _async_step(name: str, compute: Any) -> Any:
    return await compute()


@DBOS.workflow()  # type: ignore[untyped-decorator]
async def _async_task(params: Any) -> None:
    await _jobs[-1](params, _async_step)


class System(Ordinary):
    """DBOS."""

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        if not path.startswith("postgresql:"):
            switch_to_wal(path)
        super().__init__(path, synchronous, workers)

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        DBOS.enqueue_workflow(QUEUE, _async_task, params)

    @contextmanager
    def async_pool(self, workers: int, job: AsyncJob) -> Iterator[None]:
        _jobs.append(job)
        DBOS.register_queue(QUEUE, polling_interval_sec=POLL_SECONDS, worker_concurrency=CONCURRENCY)
        yield
