"""What the contexts of ordinary and async functions have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from dura.app.questions import NO_DEFAULT, Question, new_question, read_answer
from dura.app.run import TaskRun
from dura.app.steps import NO_RESULT, NO_TYPE, Duration, Step, Undo, seconds_of, timeout_of
from dura.checks import check_name
from dura.codec import decode, encode
from dura.errors import EventTimeout, InvalidValue, shown
from dura.store.outcomes import Stored
from dura.values import Codec, codec_of, returns
from dura.workers.journal import report

if TYPE_CHECKING:
    from dura.app.async_context import AsyncContext
    from dura.app.context import Context

current_run: Final[ContextVar[TaskRun | None]] = ContextVar("dura_run", default=None)
"""The run whose function is executing, so that `task.spawn()` and `handle.result()` know that they belong to it."""


current_prefix: Final[ContextVar[str]] = ContextVar("dura_prefix", default="")
"""What the names of steps begin with that spawn tasks: the scope whose `spawn` was called."""


@contextmanager
def spawning(run: TaskRun, prefix: str) -> Iterator[None]:
    """Let `task.spawn()` belong to this run and scope, also on a thread that the task's function has started."""
    before = current_run.set(run), current_prefix.set(prefix)
    try:
        yield
    finally:
        current_run.reset(before[0])
        current_prefix.reset(before[1])


def current_context() -> Context | AsyncContext | None:
    """The context of the task whose function is executing: for libraries to which it cannot be passed. None outside of tasks."""
    run = current_run.get()
    return None if run is None else run.context


class BaseContext:
    """What the contexts of ordinary and async functions have in common."""

    __slots__ = ("_prefix", "_run")

    def __init__(self, run: TaskRun, prefix: str = "") -> None:
        self._run = run
        self._prefix = prefix

    @property
    def task_id(self) -> str:
        """The task's id: a key for other services that stays the same in all attempts."""
        return self._run.task_id

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self._run.claim.task.attempt

    @property
    def scheduled_for(self) -> datetime | None:
        """The due time for which a schedule has spawned this task, in UTC, however late it runs. None for other tasks."""
        from dura.store.schedules import due_time

        return self._run.engine.database.read(lambda connection: due_time(connection, self.task_id))

    def progress(self, done: float, total: float | None = None, note: str = "") -> None:
        """Report the task's progress to the monitor. Call it as often as you like: the latest report is written about once a second.

        Args:
            done: The amount of work done, for example the number of items.
            total: The whole amount, if it is known.
            note: What the task is doing.
        """
        report(self._run.engine, self._run.claim, done, total, note)

    def _name(self, name: str, what: str = "a step's name") -> str:
        return self._run.engine.database.storable_step(f"{self._prefix}{check_name(name, what)}")

    def _read_step(
        self, step: str | Step, fn: Callable[..., Any]
    ) -> tuple[Step | None, str, str | None, Codec]:
        """Return a step's options, its full name, the name it had before, and how its result is stored."""
        if not isinstance(step, Step):
            return None, self._name(step), None, returns(fn)
        was = None if step.was is None else f"{self._prefix}{step.was}"
        if step.returns is NO_TYPE:
            codec = returns(fn)
        else:
            codec = NO_RESULT if step.returns is NO_RESULT else codec_of(step.returns)
        return step, self._name(step.name), was, codec

    def _new_questions(self, questions: Sequence[Question]) -> list[tuple[str, str, str]]:
        """The steps that ask questions, the events of their answers, and what is stored."""
        steps = [self._name(each.name) for each in questions]
        return [
            (step, *new_question(step, each.question, each.kind, each.details, each.to))
            for step, each in zip(steps, questions, strict=True)
        ]

    def _answers(self, questions: Sequence[Question], outcomes: Sequence[Stored]) -> list[Any]:
        return [
            event_value(each.name, stored, each.default, partial(read_answer, kind=each.kind))
            for each, stored in zip(questions, outcomes, strict=True)
        ]

    def _register(
        self, name: str, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        full = self._name(name)
        self._run.begin(full)
        self._run.undos.append(Undo(full, fn, args, kwargs))


def poll_options(every: Duration, timeout: Duration | None) -> dict[str, Any]:
    """The fields of `Wait` for a step that asks again and again."""
    seconds = seconds_of(every, "every")
    if seconds <= 0:
        raise InvalidValue(f"every must be > 0 seconds, not {shown(every)}")
    return {"timeout": seconds, "gives_up_seconds": timeout_of(timeout)}


def is_answer(value: Any) -> bool:
    """Whether a function that is asked again and again has an answer."""
    return value is not None and value is not False


def new_params(run: TaskRun, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[str | None, str | None]:
    """The arguments (JSON) with which a task restarts itself, and the key of its limit; None: as before."""
    if not args and not kwargs:
        return None, None
    task = run.app.tasks[run.claim.task.name].definition
    params = encode(task.parameters.dump(args, kwargs), f"the params of {task.name!r}")
    return params, task.limit_key(args, kwargs)


def event_value(name: str, stored: Stored, default: Any, load: Callable[[Any], Any]) -> Any:
    """The payload of an event that was waited for, or the default."""
    if stored.value is not None:
        return load(decode(stored.value))
    if default is NO_DEFAULT:
        raise EventTimeout(f"{name!r} did not come in time. Pass default=..., or catch EventTimeout.")
    return default
