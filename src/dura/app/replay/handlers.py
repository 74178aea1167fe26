"""Tracks the calls that a task makes in `except` and `finally` blocks while it handles a stored failure.

After a requeue, the failed call may succeed, and the function then never reaches those calls again.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from dura.errors import EventTimeout, StepFailed, TaskFailed


class Handlers:
    """Records which failure each call of a run was made to handle. It is created when the first call fails."""

    def __init__(self) -> None:
        self.latest_failure = ""
        """Name of the call that failed most recently."""
        self.handled: dict[str, str] = {}
        """Maps each call made in an `except` or `finally` block to the failed call that led to the block."""
        self._sources: dict[int, str] = {}
        """Maps the `id` of each error that is being handled to the call that raised it.

        Holding the error itself would keep its frames alive.
        """

    def note_call(self, name: str) -> None:
        """Record which failure, if any, is being handled while the call `name` is made.

        This reads `sys.exception()`, so it must run in the code that makes or awaits the call.
        """
        self._sources = {
            id(error): error.step
            if isinstance(error, StepFailed)
            else self._sources.get(id(error), self.latest_failure)
            for error in _errors_of_calls(sys.exception(), set())
        }
        if innermost := next(iter(self._sources.values()), None):
            self.handled[name] = innermost


def _errors_of_calls(error: BaseException | None, seen: set[int]) -> Iterator[BaseException]:
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, StepFailed | TaskFailed | EventTimeout):
            yield error
        for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
            yield from _errors_of_calls(member, seen)
        error = error.__context__
