"""Which calls a function makes while it handles a stored failure. After a requeue, it may never come to those again."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from dura.errors import EventTimeout, StepFailed, TaskFailed


class Handlers:
    """Watches the calls of a run, from its first failed call on."""

    def __init__(self) -> None:
        self.latest_failure = ""
        """The call that has failed last."""
        self.handled: dict[str, str] = {}
        """For each call in an `except` or `finally` block: the call whose failure has led there."""
        self._sources: dict[int, str] = {}
        """The calls that have raised the errors which are being handled, by the errors' ids. An error would keep its frames alive."""

    def note_call(self, name: str) -> None:
        """Note a call. It must be made by the calling code, or that must await it."""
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
