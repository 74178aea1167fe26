"""pgqueuer with its defaults, on one connection of asyncpg. Its event loop is uvloop, as under its command `pgq run`."""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from typing import Any, ClassVar, Final

import asyncpg  # type: ignore[import-not-found]
import uvloop  # type: ignore[import-not-found]
from pgqueuer import AsyncpgDriver, Queries, QueueManager  # type: ignore[import-not-found]

from benchmarks.adapters import LIMIT, AsyncJob, Job, no_steps

_DURABILITY: Final = """
    SELECT current_setting('synchronous_commit'), count(*) FROM pg_class WHERE relpersistence = 'u'
"""


class System:
    """pgqueuer."""

    fastest: ClassVar[str] = "FULL"
    options: ClassVar[dict[str, int]] = {}
    """The arguments of `QueueManager.run`."""

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._loop = uvloop.new_event_loop()
        self._run = self._loop.run_until_complete
        # asyncpg does not know that option of libpq.
        self._connection = self._run(asyncpg.connect(path.replace("&gssencmode=disable", "")))
        self._queries = Queries(AsyncpgDriver(self._connection))
        if not self._run(self._queries.has_table("pgqueuer")):
            self._run(self._queries.install())

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self.spawn_many([params])

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        """Spawn several tasks in one call."""
        payloads = [str(each).encode() for each in params]
        self._run(self._queries.enqueue(["plain"] * len(params), payloads, [0] * len(params)))

    def async_pool(self, workers: int, job: AsyncJob) -> AbstractContextManager[None]:
        manager = QueueManager(self._queries)

        @manager.entrypoint("plain")  # type: ignore[untyped-decorator]
        async def plain(task: Any) -> None:
            await job(task.payload, no_steps)

        return self._running(manager, self.options)

    def fleet_pool(
        self, workers: int, job: Job, *, limited: bool, poll_seconds: float = 0.0, **options: int
    ) -> AbstractContextManager[None]:
        manager = QueueManager(self._queries)
        if poll_seconds:
            manager.min_dequeue_poll_interval = timedelta(seconds=poll_seconds)

        @manager.entrypoint("plain", concurrency_limit=LIMIT if limited else 0)  # type: ignore[untyped-decorator]
        async def plain(task: Any) -> None:
            job(task.payload, no_steps)

        self._verify_durability()  # The process is killed at the end.
        return self._running(manager, options)

    @contextmanager
    def _running(self, manager: Any, options: dict[str, int]) -> Iterator[None]:
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(self._run, manager.run(**options))
            try:
                yield
            finally:
                self._loop.call_soon_threadsafe(manager.shutdown.set)
                running.result()
        self._verify_durability()

    def _verify_durability(self) -> None:
        """An environment variable can make pgqueuer create unlogged tables, which a crash of the server empties."""
        synchronous, unlogged = self._run(self._connection.fetchrow(_DURABILITY))
        if synchronous != "on" or unlogged:
            raise RuntimeError(
                f"expected durable commits, but synchronous_commit is {synchronous} and {unlogged} relations are unlogged"
            )

    def close(self) -> None:
        self._run(self._connection.close())
        self._loop.close()
