"""Absurd with one client, and so one connection, for each worker. They commit at the same time, but claim one task each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from benchmarks.adapters import Job, absurd


class System(absurd.System):
    """Absurd."""

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        with ExitStack() as stack:
            clients = [
                stack.enter_context(closing(absurd.System(self.file, "FULL", 1))) for _ in range(workers)
            ]
            for client in clients:
                stack.enter_context(client.pool(1, job))
            yield
