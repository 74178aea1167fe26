"""What the adapters of dura and dura 1.3.0 share."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from benchmarks.adapters import Job, no_steps
from dura import ClaimedTask, DurableEngine

Handler = Callable[[DurableEngine, ClaimedTask], None]


class Engine:
    """An open store of either version."""

    def __init__(self, engine: DurableEngine) -> None:
        self.engine = engine

    def spawn(self, params: Any, *, steps: bool = False) -> None:
        self.engine.spawn_task(name="steps" if steps else "plain", params=params)

    def claim(self) -> bool:
        """Claim a run, for an hour."""
        return self.engine.claim_task(worker_id="bench", timeout_secs=3600) is not None

    def close(self) -> None:
        self.engine.close()


def handlers(job: Job) -> Mapping[str, Handler]:
    """The handlers of tasks with and without steps."""
    return {"plain": partial(_plain, job), "steps": partial(_steps, job)}


def _plain(job: Job, engine: DurableEngine, task: ClaimedTask) -> None:
    job(task.params, no_steps)


def _steps(job: Job, engine: DurableEngine, task: ClaimedTask) -> None:
    job(task.params, partial(_step, engine, task.task_id))


def _step(engine: DurableEngine, task_id: str, name: str, compute: Callable[[], Any]) -> Any:
    return engine.checkpoint(task_id=task_id, step_name=name, fn=compute)
