"""Finds out which failed call an `except` block is handling when it makes another call."""

import sys
from collections.abc import Iterator

from dura.errors import EventTimeout, StepFailed, TaskFailed, context_of


class ExceptBlocks:
    """Records which failure each call of a run was made to handle. It is created when the first call fails."""

    def __init__(self) -> None:
        self._latest_failure = ""
        """Name of the call that failed most recently."""
        self.handled: dict[str, str] = {}
        """Maps each call made in an `except` or `finally` block to the failed call that led to the block."""
        self._sources: dict[int, str] = {}
        """Maps the `id` of each error that is being handled to the call that raised it.

        Holding the error itself would keep its frames alive.
        """

    def note_failure(self, name: str) -> None:
        """Record that the call `name` has failed."""
        self._latest_failure = name

    def note_call(self, name: str) -> None:
        """Record which failure, if any, is being handled while the call `name` is made.

        This reads `sys.exception()`, so it must run in the code that makes or awaits the call.
        """
        self._sources = {
            id(error): failed_step_of(error) or self._sources.get(id(error), self._latest_failure)
            for error in _errors_of_calls(sys.exception(), set())
        }
        if innermost := next(iter(self._sources.values()), None):
            self.handled[name] = innermost


def failed_step_of(error: BaseException) -> str | None:
    """Return the step that a `StepFailed` names, or None for any other exception.

    The result is also None if the exception was rebuilt from the store without that name, as a long one is.
    """
    step = vars(error).get("step") if isinstance(error, StepFailed) else None
    return step if type(step) is str else None


def _errors_of_calls(error: BaseException | None, seen: set[int]) -> Iterator[BaseException]:
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, StepFailed | TaskFailed | EventTimeout):
            yield error
        for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
            yield from _errors_of_calls(member, seen)
        error = context_of(error)
