"""Finds the places where dura waits for a store on a thread that runs an event loop, which an outage would freeze.

It measures no time. It does not see other processes, the application's own connections, or waits for locks of `threading`.
"""

import inspect
import sys
from asyncio import _get_running_loop
from contextlib import contextmanager
from functools import partial

import pytest

from dura.app.execution.current_execution import context_of_run
from dura.db.sqlite.database import Database

EXCEPTIONS = {
    "BaseContext.patched": "It returns only what is committed. Async code has `apatched`.",
    "BaseContext.withdraw": "It is not awaited, and promises that the items are gone when it returns.",
    "Outbox.publish": "It is not awaited, and has to slow down a run that is 10,000 items ahead of the store.",
    "LazyList.__getitem__": "The results of a `map` may not fit into memory, and indexing cannot be awaited.",
    "Definition.is_in": "The first spawn of another application's task opens that store, to learn whether the spawn is a step.",
    "Handle.task_id": "A property cannot be awaited. It writes only in a replay whose spawns have changed.",
    "FailurePath.step_of_send": "A send is named before it awaits. It writes once, if it repeats one of a failed attempt.",
    "FormerNames.note": "It reports two steps with one former name, also from `step_key`, which is not awaited.",
    "read_answer": "It handles a refused answer or a changed question, before any other branch may go on.",
    "Attempt.note_return": "It runs in `finally`, and writes only for an abandoned step, or one whose spawns have changed.",
    "Handler._complete": "A thread of the function may be spawning or publishing just when the function returns.",
    "_check_claim": "`raise_if_cancelled` asks whether its step may finish, once the pool has seen a cancellation.",
}
"""The functions that may wait there, and why."""

_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


@contextmanager
def watching_loops(*, on_server):
    """Yields the set of the functions that do so. An exception at the place itself would only fail some task."""
    found, reads = set(), {Database: "read"}
    if on_server:
        from dura.db.postgres.database import ServerDatabase

        reads[ServerDatabase] = "_read"
    with pytest.MonkeyPatch.context() as patch:
        for backend, read in reads.items():
            for name in ("__init__", "_serve", "transaction", "try_writes", read):
                patch.setattr(backend, name, _Watched(getattr(backend, name), found))
        yield found


def _as_library(function):
    """Otherwise dura would take the function for the application's code, whose lines `check_replay` compares."""
    function.__code__ = function.__code__.replace(co_filename=f"<{__name__}>")
    return function


class _Watched:
    """A method that is wrapped only on event loops, so that the stacks and tracebacks of other threads stay as they are."""

    def __init__(self, function, found):
        self._function, self._found = function, found

    @_as_library
    def __get__(self, database, owner=None):
        method = self._function.__get__(database, owner)
        if database is None or _get_running_loop() is None:
            return method
        return partial(self._call, method)

    @_as_library
    def _call(self, method, /, *args, **kwargs):
        if _get_running_loop() is not None and (culprit := _culprit(sys._getframe(1))):
            self._found.add(culprit)
        return method(*args, **kwargs)


@_as_library
def _culprit(frame):
    """The function of dura that is to blame; None if the application has chosen a plain call."""
    if (context := context_of_run.get()) is not None and not context._run.definition.is_async:
        return None  # An ordinary task has made this loop for itself.
    name = ""
    while frame is not None:
        code, module, frame = frame.f_code, frame.f_globals.get("__name__", ""), frame.f_back
        package = module.partition(".")[0]
        if package == "dura":
            name = code.co_qualname
            if name in EXCEPTIONS:
                return None
            if name == "call_at_once" or module.startswith("dura.testing"):
                return None  # With workers, this would happen on a thread.
            if code.co_flags & _ASYNC:
                return name
        elif package == "asyncio":
            return name
        elif package not in sys.stdlib_module_names and module != __name__:
            break
    return name if "Context." in name else None
