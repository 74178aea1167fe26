"""dura with one task, all of whose spawns share the key of a `Limit`."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any

from benchmarks.adapters import LIMIT, Job, dura_app, no_steps
from dura import Limit


class System(dura_app.System):
    """An application with that task."""

    _job: Job

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        super().__init__(path, synchronous, workers)

        @self.app.task(limit=Limit("shared", LIMIT))
        def limited(params: int) -> None:
            self._job(params, no_steps)

        self._task = limited

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        for each in params:
            self._task.spawn(each)

    def fleet_pool(self, workers: int, job: Job, *, limited: bool) -> AbstractContextManager[None]:
        self._job = job
        return self.workers(workers)
