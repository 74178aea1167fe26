"""potatoq on SQLite, with its option `durable`.

Its command forks worker processes from a supervisor. Here the threads of one such process run in the measured process, and
their reports to the supervisor are discarded, which makes potatoq faster.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

from potatoq import Potatoq  # type: ignore[import-not-found]
from potatoq.worker.child import Child  # type: ignore[import-not-found]

from benchmarks.adapters import Job, no_steps


class System:
    """potatoq."""

    fastest: ClassVar[str] = "NORMAL"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._app = Potatoq("bench", broker=f"sqlite:///{path}")
        self._app.conf.update(broker_transport_options={"durable": synchronous == "FULL"})
        self._broker = self._app.broker
        self._job: Job | None = None

        @self._app.task(name="plain")  # type: ignore[untyped-decorator]
        def plain(params: Any) -> None:
            assert self._job is not None
            self._job(params, no_steps)

        self._plain = plain

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self._plain.delay(params)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        self._job = job
        with open(os.devnull, "wb") as reports:
            child = Child(
                self._app,
                node_id="bench",
                queues=["default"],
                write_fd=reports.fileno(),
                index=0,
                hostname="bench",
                max_tasks=None,
                max_memory_kib=None,
                threads=workers,
            )
            # `Child.run` would install signal handlers, which only the main thread can do.
            pool = threading.Thread(target=child._run_threads)  # noqa: SLF001
            pool.start()
            try:
                yield
            finally:
                child.stopping = True
                pool.join()

    def close(self) -> None:
        self._broker.close()
