"""Absurd with the threads of its own worker, which claims in batches. It polls every 10 ms instead of every 250."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

import psycopg
from absurd_sdk import Absurd  # type: ignore[import-not-found]
from absurdctl import BUNDLED_SCHEMA_SQL  # type: ignore[import-not-found]

from benchmarks.adapters import Job

_QUEUE = "bench"
_POLL_SECONDS = 0.01


class System:
    """Absurd."""

    fastest: ClassVar[str] = "FULL"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self.file = path
        self._app = Absurd(path, queue_name=_QUEUE)
        with psycopg.connect(path, autocommit=True) as connection:
            if connection.execute("SELECT to_regnamespace('absurd')").fetchone() == (None,):
                connection.execute(BUNDLED_SCHEMA_SQL)
                self._app.create_queue()

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self._app.spawn("task", params, queue=_QUEUE)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        self._app.register_task("task")(lambda params, context: job(params, context.step))
        options = {"concurrency": workers, "poll_interval": _POLL_SECONDS}
        pool = threading.Thread(target=self._app.start_worker, kwargs=options)
        pool.start()
        try:
            yield
        finally:
            self._app.stop_worker()
            pool.join()

    def close(self) -> None:
        self._app.close()
