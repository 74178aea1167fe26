"""What the engine and a pool may ask of the execution of an `@app.task` function, through `Claim.run`.

The classes that implement these protocols are in `app/execution`, which neither of the two may import.
"""

from typing import Any, Protocol

from dura.records import TaskRef
from dura.store.spawning.new_task import NewTask


class RunLifecycle(Protocol):
    """How far the execution of an `@app.task` function has come."""

    stopped: bool
    """Whether this execution has ended, so that any further call of the context raises `Stop`."""
    is_released: bool
    """Whether the task's function has ended."""

    def pause(self) -> BaseException:
        """End the run so that a worker resumes it. Returns the exception that ends the function."""

    def expire(self) -> None:
        """End the run, because its deadline has passed. It does not block, and may be called again."""


class RunCaller(Protocol):
    """Where in such an execution the calling code is."""

    def is_replayed(self) -> bool:
        """Whether the calling code is between the steps of a task with a context."""


class RunSpawns(Protocol):
    """The spawns of such an execution."""

    def keyed(self, new: NewTask) -> NewTask:
        """Return `new` with an idempotency key, if the same call in a later run must not spawn the task again."""


class Run(Protocol):
    """The interface through which a worker uses the `Execution` of an `@app.task` function."""

    @property
    def lifecycle(self) -> RunLifecycle:
        """Whether the execution has ended."""

    @property
    def caller(self) -> RunCaller:
        """Where the calling code is."""

    @property
    def spawns(self) -> RunSpawns:
        """The execution's spawns."""

    def spawn_by_name(self, engine: Any, tasks: list[NewTask], insert: Any) -> list[TaskRef] | None:
        """Make the spawns of `engine` between steps, or return None if the calling code is anywhere else."""

    def require_step(self, call: str) -> None:
        """Raise `InvalidValue` if the calling code is between steps, where each replay would repeat `call`."""

    def report(self) -> None:
        """Call the final hooks, if the task has ended. It raises nothing."""
