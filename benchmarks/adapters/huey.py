"""huey on SQLite, with its own worker threads."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

from huey import SqliteHuey  # type: ignore[import-not-found]

from benchmarks.adapters import Job, no_steps


class System:
    """huey."""

    fastest: ClassVar[str] = "OFF"
    script: ClassVar[str] = "spawn_with_huey.py"
    command: ClassVar[str] = "huey.bin.huey_consumer"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._huey = SqliteHuey(filename=path)
        self._job: Job | None = None

        @self._huey.task(name="plain")  # type: ignore[untyped-decorator]
        def plain(params: Any) -> int | None:
            assert self._job is not None
            return self._job(params, no_steps)

        self._plain = plain

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self._plain(params)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        self._job = job
        consumer = self._huey.create_consumer(workers=workers, periodic=False)
        consumer.start()
        try:
            yield
        finally:
            consumer.stop(graceful=True)

    def close(self) -> None:
        self._huey.storage.close()
