"""The definition of a task: its function, and what the pool needs to know to call it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import cached_property
from os.path import realpath
from typing import TYPE_CHECKING, Any, Final, Protocol

from dura.address import is_server
from dura.app.limit import Limit, check_limit, key_of
from dura.app.steps import ATTEMPTS
from dura.checks import check_integer, check_name
from dura.durations import Duration
from dura.errors import InvalidValue, shown
from dura.values import Codec, Parameters, parameters, returns
from dura.values.annotations import signature_of, text_of

if TYPE_CHECKING:
    from dura.engine import DurableEngine

_CONTEXTS: Final = ("Context", "AsyncContext")


class WaitsForTasks(Protocol):
    """Reports when tasks have ended: `Endings`, or in tests something that does not wait."""

    def future(self, task_id: str, /) -> Future[None]:
        """A future that is done once the task has ended."""


class Application(Protocol):
    """What tasks need of their `Dura`."""

    path: str
    queue_limits: dict[str, int | None]

    @property
    def engine(self) -> DurableEngine:
        """Its store."""

    @property
    def endings(self) -> WaitsForTasks:
        """Reports when tasks have ended."""

    def importer(self, name: str) -> tuple[Any, ...]:
        """How another process finds the handler of a task."""


class Definition:
    """A function that runs durably."""

    def __init__(
        self,
        app: Application,
        fn: Callable[..., Any],
        *,
        name: str | None = None,
        attempts: int = ATTEMPTS,
        was: str | None = None,
        limit: Limit | None = None,
        deadline: Duration | None = None,
        queue: str = "default",
        priority: int = 0,
        others: Iterable[Definition] = (),
    ) -> None:
        _check_function(fn, name)
        self.app = app
        self.fn = fn
        self.name = check_name(name or fn.__name__, "a task's name")
        self.attempts = check_integer(attempts, "attempts", least=1)
        """How often the code between its steps may fail."""
        self.was = was
        """The task's former name."""
        self.is_async = inspect.iscoroutinefunction(fn)
        self.takes_context = _takes_context(fn, is_async=self.is_async)
        self.deadline = deadline
        self.queue, self.priority = queue, priority
        self.limit = limit
        if limit is not None:
            check_limit(limit, self, others)

    def is_in(self, engine: DurableEngine) -> bool:
        """Whether its tasks are kept in this store, through whichever engine."""
        own = self.app.engine
        if own is engine or own.db_path == engine.db_path:
            return True
        return not is_server(own.db_path) and realpath(own.db_path) == realpath(engine.db_path)

    def limit_key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        """The key of its limit for these arguments; None if it has no limit."""
        if self.limit is None:
            return None
        return key_of(self.limit, self, args, kwargs)

    @cached_property
    def parameters(self) -> Parameters:
        """Of the function, without the context."""
        return parameters(self.fn, skip_first=self.takes_context)

    @cached_property
    def returns(self) -> Codec:
        """The type of its result."""
        return returns(self.fn)


def _check_function(fn: Callable[..., Any], name: str | None) -> None:
    """Refuse a function that cannot be a task, when its module is imported."""
    if isinstance(fn, type) or not callable(fn):
        raise InvalidValue(f"a task must be a function, not {shown(fn)}")
    parts = getattr(fn, "__qualname__", "").split(".")
    if inspect.ismethod(fn) or (len(parts) > 1 and parts[-2] != "<locals>"):
        raise InvalidValue(
            f"{'.'.join(parts)} is a method, and cannot be a task: a worker has no object to call it on. Use a function, and "
            "make the object inside it."
        )
    if name is None and getattr(fn, "__name__", "<lambda>") == "<lambda>":
        raise InvalidValue("this function has no name; pass one: app.task(name=...)(function)")


def _takes_context(fn: Callable[..., Any], *, is_async: bool) -> bool:
    """Whether the first parameter is a context, by its annotation."""
    try:
        first = next(iter(signature_of(fn).parameters.values()), None)
    except (TypeError, ValueError):
        return False
    if first is None:
        return False
    if first.annotation is inspect.Parameter.empty:
        if first.name == "ctx":
            raise InvalidValue(
                f"the first parameter of {fn.__qualname__} needs its type: ctx: {_CONTEXTS[is_async]}. Without it, ctx would be an "
                "argument like others."
            )
        return False
    found = text_of(first.annotation) or str(getattr(first.annotation, "__name__", ""))
    found = found.strip("'\"").rpartition(".")[2]
    if found not in _CONTEXTS:
        return False
    if (found == "AsyncContext") != is_async:
        wanted = _CONTEXTS[is_async]
        raise InvalidValue(
            f"{fn.__qualname__} is {'an async' if is_async else 'an ordinary'} function, so its first parameter must be a "
            f"{wanted}, not a {found}"
        )
    return True
