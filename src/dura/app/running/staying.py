"""Whether the run of an ordinary function stays at a wait, or is parked."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeVar

from dura.store.operations.events import Look, Wait

R = TypeVar("R")


class Threads(Protocol):
    """See `StepThreads`."""

    def alone(self, call: Callable[..., R], *args: object) -> R:
        """Make a call that may end the run, while no step executes or begins."""


class Waiting(Protocol):
    """See `TaskRun`."""

    @property
    def threads(self) -> Threads:
        """The threads that execute its steps."""

    def look(self, waits: Sequence[Wait], **how: Any) -> Look:
        """Find out which waits have ended. If the run is parked instead, it stops."""


def stay_or_park(run: Waiting, waits: Sequence[Wait]) -> Look:
    """Return the outcomes of all these waits, or park the run."""
    return run.threads.alone(run.look, waits)
