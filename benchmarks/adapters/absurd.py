"""Absurd, polling every 10 ms instead of every 250.

Each worker has a client, and so a connection, of its own. That is faster than the threads of one client, which share one.
"""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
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
        self._address = path
        self._app = Absurd(path, queue_name=_QUEUE)
        with psycopg.connect(path, autocommit=True) as connection:
            if connection.execute("SELECT to_regnamespace('absurd')").fetchone() == (None,):
                connection.execute(BUNDLED_SCHEMA_SQL)
                self._app.create_queue()

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self._app.spawn("task", params, queue=_QUEUE)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        with ExitStack() as stack:
            for _ in range(workers):
                client = stack.enter_context(closing(Absurd(self._address, queue_name=_QUEUE)))
                client.register_task("task")(lambda params, context: job(params, context.step))
                options = {"concurrency": 1, "poll_interval": _POLL_SECONDS}
                worker = threading.Thread(target=client.start_worker, kwargs=options)
                worker.start()
                stack.callback(worker.join)
                stack.callback(client.stop_worker)
            yield

    def close(self) -> None:
        self._app.close()
