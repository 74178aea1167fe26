"""For `dura.testing`: keeps the exceptions of failed attempts, so that a test shows their tracebacks and a debugger their variables.

Only code outside of tasks gets them. Inside a task, a cause is rebuilt from the store, as with real workers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple, cast

from dura.app.running.reasons import in_one_line
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import StepFailed, TaskFailed, TaskNotFound
from dura.records import FullTaskInfo
from dura.states import TERMINAL
from dura.store.lifecycle.failure_reasons import Origin, origin_in
from dura.store.lifecycle.outcomes import peek
from dura.store.operations.task_info import full_info
from dura.workers.executor import message_of


class _Failure(NamedTuple):
    step: str | None
    """None for the code between the steps."""
    error: BaseException
    is_undo: bool


class LiveFailures:
    """The latest exception of each step and function."""

    def __init__(self) -> None:
        self._failures: dict[str, dict[str | None, _Failure]] = {}
        """By task and step, the latest last."""
        self._engines: dict[str, DurableEngine] = {}
        """The engine of each task in `_failures`."""

    def watcher(self, claim: CurrentClaim) -> Callable[[str, str | None, BaseException], None]:
        """The function that keeps the exceptions of a run which is about to begin."""
        undoes = bool(claim.notes.ending)
        if not undoes:
            self._failures.get(claim.task.task_id, {}).pop(None, None)  # The function is tried again.

        def keep(task_id: str, step: str | None, error: BaseException) -> None:
            if step is not None or not undoes:
                failures = self._failures.setdefault(task_id, {})
                self._engines[task_id] = cast("DurableEngine", claim.engine)
                failures.pop(step, None)
                failures[step] = _Failure(step, error, undoes)

        return keep

    def restore_cause(self, failed: TaskFailed) -> None:
        """Replace the cause that was rebuilt from the store, also for the steps and children that are its causes in turn."""
        self._restore(failed.task_id, failed, set())

    def retrying(self, engine: DurableEngine, task_id: str) -> tuple[str, BaseException] | None:
        """What waits for its next attempt in this task or else in a descendant: a sentence, and the exception."""
        for each in sorted(self._failures, key=lambda each: each != task_id):
            for step, error, _ in reversed(self._failures[each].values()):
                if step is not None and engine.database.read(partial(peek, task_id=each, step=step)):
                    continue
                if (task := descendant(engine, each, task_id)) is not None and task.state not in TERMINAL:
                    self._restore(each, error, set())
                    what = "The function" if step is None else f"Step {step!r}"
                    whose = "" if each == task_id else f" of task {each} ({task.name})"
                    return f"{what}{whose} waits for its next attempt, after {in_one_line(error)}", error
        return None

    def _restore(self, task_id: str, error: BaseException | None, seen: set[int]) -> None:
        if error is None or id(error) in seen:
            return
        seen.add(id(error))
        if isinstance(error, TaskFailed):
            task_id = error.task_id
            if (cause := self._cause_of(error)) is not None:
                error.__cause__ = cause
        elif isinstance(error, StepFailed):
            found = self._failures.get(task_id, {}).get(error.step)
            if found and type(found.error).__name__ == error.kind and found.error is not error:
                error.__cause__ = found.error
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        for each in (error.__cause__, error.__context__, *members):
            self._restore(task_id, each, seen)

    def _cause_of(self, failed: TaskFailed) -> BaseException | None:
        """The exception that the stored reason describes. A task can also fail by a deadline, after other exceptions."""
        failures = list(self._failures.get(failed.task_id, {}).values())
        if failures and _origin_of(self._engines[failed.task_id], failed.task_id) is Origin.UNDOING:
            return failures[-1].error
        failures.sort(key=lambda each: not each.is_undo)
        errors = [error for each in reversed(failures) for error in _with_members(each.error)]
        same = [each for each in errors if type(each).__name__ == failed.kind]
        return min(same, key=lambda each: message_of(each) != failed.message, default=None)


def _origin_of(engine: DurableEngine, task_id: str) -> Origin | None:
    """Return where the error of a failed task comes from, or None if cleanup has removed the task."""
    try:
        return origin_in(engine.database.read(partial(full_info, task_id=task_id)).failure_reason)
    except TaskNotFound:
        return None


def _with_members(error: BaseException) -> Iterator[BaseException]:
    yield error
    for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield from _with_members(member)


def descendant(engine: DurableEngine, task_id: str, ancestor: str) -> FullTaskInfo | None:
    """Return a task if it is `ancestor` or descends from it, and otherwise None."""
    try:
        task = above = engine.database.read(partial(full_info, task_id=task_id))
        while above.task_id != ancestor:
            if above.parent_id is None:
                return None
            above = engine.database.read(partial(full_info, task_id=above.parent_id))
    except TaskNotFound:  # It is in another store, or cleanup has removed it.
        return None
    return task
