"""For tests: runs tasks as soon as the calls that make them due are committed.

No call of the store knows whether the application's transaction, its hooks and its signals are over. So the outermost of the calls
that can make a task due or commit a transaction runs the tasks, just before it returns.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final

from dura.app.application import Dura
from dura.app.declaring.hooks import AroundSpawn
from dura.app.handle import Handle
from dura.app.running.store import RunStore
from dura.app.transactions import Writer
from dura.current import current

_CALLS: Final[dict[type, tuple[str, ...]]] = {
    AroundSpawn: (
        "__exit__",
    ),  # Every spawn ends here, also through a method that was bound before the test.
    Dura: ("emit",),
    Handle: ("send", "cancel"),
    Writer: ("emit", "send", "answer", "cancel"),
}

_COMMITS: Final = (
    ("django.db.transaction", "Atomic", "__exit__"),
    ("sqlalchemy.engine", "Transaction", "commit"),
    ("sqlalchemy.orm", "SessionTransaction", "commit"),
)
"""Module, class and method. They are not imported: a program that has not loaded one has no such transaction."""

_postponed: Final = ContextVar("dura_tasks_postponed", default=False)


class Immediate:
    """Wraps those calls.

    Args:
        is_on: Whether tasks are to run now, which may change during a test.
        drain: Runs the tasks that are due, and returns the number of runs.
    """

    def __init__(self, is_on: Callable[[], bool], drain: Callable[[], int]) -> None:
        self._is_on, self._drain = is_on, drain

    def replacements(self) -> Iterator[tuple[type, str, Callable[..., Any]]]:
        """Each class, with the name of a method and its wrapper."""
        calls = [(owner, name) for owner, names in _CALLS.items() for name in names]
        calls += [(owner, name) for module, cls, name in _COMMITS if (owner := _loaded(module, cls))]
        for owner, name in calls:
            yield owner, name, self._then_running(getattr(owner, name))
        yield Dura, "transaction", self._running_after_block(Dura.transaction)
        yield RunStore, "retry_delay", self._without_pause(RunStore.retry_delay)
        if backend := _loaded("dura.contrib.django.backend", "DuraBackend"):
            yield backend, "enqueue", self._with_fresh_result(backend.enqueue)

    def _then_running(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            with postponing():
                result = method(*args, **kwargs)
            self._run_due()
            return result

        return call

    def _running_after_block(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        @contextmanager
        def block(app: Dura) -> Iterator[Any]:
            with method(app) as tx:
                yield tx
            self._run_due()

        return block

    def _without_pause(self, method: Callable[..., float]) -> Callable[..., float]:
        """Moving the clock instead would also run delayed tasks and schedules."""
        return lambda *args, **kwargs: 0.0 if self._is_on() else method(*args, **kwargs)

    def _with_fresh_result(self, enqueue: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(enqueue)
        def call(*args: Any, **kwargs: Any) -> Any:
            with postponing():
                result = enqueue(*args, **kwargs)
            if self._run_due():
                result.refresh()
            return result

        return call

    def _run_due(self) -> int:
        # What a task spawns runs when that task has ended or waits, in the same `drain`.
        if not self._is_on() or _postponed.get() or current.get() is not None:
            return 0
        return self._drain()


@contextmanager
def postponing() -> Iterator[None]:
    """Keep the calls in this block from running tasks."""
    before = _postponed.set(True)
    try:
        yield
    finally:
        _postponed.reset(before)


def _loaded(module: str, name: str) -> Any:
    return getattr(sys.modules.get(module), name, None)
