"""A task: a function that runs durably."""

from __future__ import annotations

import sys
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import update_wrapper
from typing import Any, Final, Generic, ParamSpec, TypeVar

from dura.app.base_context import current_prefix, current_run
from dura.app.definition import Definition
from dura.app.handle import Handle
from dura.app.run import TaskRun
from dura.app.steps import Duration, seconds_of
from dura.checks import check_integer, check_name
from dura.codec import decode
from dura.engine.tasks import new_task
from dura.errors import InvalidRunState, InvalidValue, StoreError, shown
from dura.ids import new_ids
from dura.retry import MOST_CRASHES
from dura.store.outcomes import Stored
from dura.store.spawn import NewTask, spawn
from dura.store.transitions import NO_LONGER_HELD

F = ParamSpec("F")
P = ParamSpec("P")
R = TypeVar("R")

_CONTEXTS: Final = ("Context", "AsyncContext")


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskOptions:
    """How a task is spawned."""

    queue: str = "default"
    priority: int = 0
    deadline: Duration | None = None
    key: str | None = None
    delay: Duration | None = None

    def __post_init__(self) -> None:
        check_name(self.queue, "queue")
        check_integer(self.priority, "priority")
        if self.deadline is not None and seconds_of(self.deadline, "deadline") <= 0:
            raise InvalidValue(f"deadline must be > 0 seconds, not {shown(self.deadline)}")
        if self.key is not None:
            check_name(self.key, "key")
        if self.delay is not None:
            seconds_of(self.delay, "delay")


class Task(Generic[F, P, R]):
    """A function that runs durably. Calling it calls the function directly; `spawn` lets a worker run it."""

    def __init__(self, definition: Definition, options: TaskOptions) -> None:
        self.definition = definition
        self.name = definition.name
        self._options = options
        update_wrapper(self, definition.fn, updated=())  # Its attributes may have the names of ours.

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    def __call__(self, *args: F.args, **kwargs: F.kwargs) -> R:
        """Call the function directly. Nothing is stored."""
        return self.definition.fn(*args, **kwargs)  # type: ignore[no-any-return]

    def options(
        self,
        *,
        key: str | None = None,
        delay: Duration | None = None,
        priority: int | None = None,
        queue: str | None = None,
        deadline: Duration | None = None,
    ) -> Task[F, P, R]:
        """The same task with other options for `spawn`: `order.options(key="o1").spawn("o1")`.

        Args:
            key: Only one task in the store can have a key. If there is one already, `spawn` returns its handle.
            delay: How long before it may start, in seconds or as a timedelta.
            priority: Tasks with a higher one start first.
            queue: Only workers that serve this queue take it.
            deadline: How long after its creation the task fails if it has not ended, in seconds or as a timedelta.
        """
        given = {"key": key, "delay": delay, "priority": priority, "queue": queue, "deadline": deadline}
        changes: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
        return Task(self.definition, replace(self._options, **changes))

    def spawn(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Let a worker run the function with these arguments.

        Inside another task, this is a step: the new task is spawned once, even after a crash.

        Returns:
            A handle, with `result()`, `status()` and `cancel()`.
        """
        run = current_run.get()
        if run is not None and run.app is self.definition.app:
            return self._spawn_child(run, args, kwargs)
        new = self.new(args, kwargs)
        [ref] = self.definition.app.engine.database.write_together(spawn, [new])
        return Handle(self.definition, ref.task_id, created=ref.created)

    async def aspawn(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """`spawn`, for async code."""
        run = current_run.get()
        if run is None or run.app is not self.definition.app:
            from asyncio import to_thread  # Takes long to load.

            return await to_thread(self.spawn, *args, **kwargs)
        if run.loop is None:  # An ordinary task that has an event loop of its own.
            return self._spawn_child(run, args, kwargs)
        name = self._step_name()
        async with run.loop.calling(name, "task"):
            stored = await run.loop.find(name, only_kept=True) or await run.loop.call(
                self._new_child, run, name, args, kwargs
            )
            return self._child(name, stored)

    def handle(self, task_id: str) -> Handle[R]:
        """A handle of a task that was spawned before."""
        return Handle(self.definition, check_name(task_id, "task_id"))

    # --- as a step of another task ------------------------------------------------------------------------------------

    def _spawn_child(self, run: TaskRun, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Handle[R]:
        if run.loop is not None:
            raise InvalidRunState(
                f"in an async task, spawn with `await {self.name}.aspawn(...)` or `await ctx.spawn(...)`"
            )
        name = self._step_name()
        run.begin(name, "task")
        # The transaction looks for the step again. `find` would read the names of all steps after each spawn.
        return self._child(name, run.find_kept(name) or self._new_child(run, name, args, kwargs))

    def _step_name(self) -> str:
        """The name of the step that spawns it."""
        return f"{current_prefix.get()}{self._options.key or self.name}"

    def _new_child(self, run: TaskRun, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Stored:
        """Spawn it. The outcome of the step is the new task's id."""
        new = self.new(args, kwargs)
        try:
            return run.store.spawn_child(name, new)
        except (*NO_LONGER_HELD, StoreError) as error:
            raise run.lose(error) from error

    def _child(self, name: str, stored: Stored) -> Handle[R]:
        """The handle of the task that a step has spawned."""
        return Handle(self.definition, decode(stored.value), step=name)

    def new(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> NewTask:
        """What the store needs to spawn it."""
        options, limit = self._options, self.definition.limit
        new = new_task(
            new_ids(2),
            name=self.name,
            params=self.definition.parameters.dump(args, kwargs),
            idempotency_key=options.key,
            available_after=_timedelta(options.delay),
            priority=options.priority,
            queue=options.queue,
            max_reclaims=MOST_CRASHES,
            undoes=self.definition.takes_context,
            deadline=_timedelta(options.deadline),
        )
        if limit is None:
            return new
        return new._replace(limit_key=self.definition.limit_key(args, kwargs) or "", limit_count=limit.count)


def _timedelta(duration: Duration | None) -> timedelta | None:
    return duration if duration is None or isinstance(duration, timedelta) else timedelta(seconds=duration)


def main_module_of(depth: int) -> str:
    """The name of the module that called a function `depth` calls above."""
    return str(sys._getframe(depth + 1).f_globals.get("__name__", "__main__"))  # noqa: SLF001 - `inspect` reads source files
