"""dura's functions with a context: the layer on the engine that applications use."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar

from benchmarks.adapters import Job, no_steps
from benchmarks.adapters.shared import Engine
from dura import Context, Dura, DurableEngine


class System(Engine):
    """An application with two tasks."""

    fastest: ClassVar[str] = "NORMAL"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        super().__init__(path, DurableEngine(path, synchronous=synchronous))
        self.app = Dura(path)
        self.app.use(self.engine)

    @contextmanager
    def pool(self, workers: int, job: Job) -> Iterator[None]:
        """Run a pool with the job as two tasks: `plain` has no context, `steps` has one."""

        @self.app.task
        def plain(params: int) -> None:
            job(params, no_steps)

        @self.app.task
        def steps(ctx: Context, params: int) -> None:
            job(params, ctx.step)

        with self.workers(workers):
            yield

    @contextmanager
    def workers(self, workers: int, concurrency: int = 100) -> Iterator[None]:
        """Run a pool for the application's tasks."""
        with self.app.workers(workers, concurrency=concurrency):
            yield

    def spawn_many(self, params: Sequence[Any], *, steps: bool = False) -> None:
        """Spawn several tasks in one call."""
        name = "steps" if steps else "plain"
        self.engine.spawn_many(
            [{"name": name, "params": {"params": each}, "undoes": steps} for each in params]
        )
