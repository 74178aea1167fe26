"""Lets an async step execute in the asyncio task that awaits it, since libraries keep sessions and locks per task.

The step has context variables of its own. It may cancel its task, as `asyncio.timeout` does. A cancellation from outside of the step goes
to the run first, which interrupts the step once and lets it clean up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, ContextVar
from typing import Any, Final

_executing: Final[ContextVar[Guest | None]] = ContextVar("dura_guest", default=None)
"""Set in a step, and so in the timers and callbacks that it schedules."""


class Host(asyncio.Task[Any]):
    """An asyncio task of a task's function."""

    guest: Guest | None = None
    """The step that it is executing, or is about to."""

    def cancel(self, msg: Any | None = None) -> bool:
        """Cancel the task, or tell the run if that comes from outside of the step that it executes."""
        guest = self.guest
        if guest is None or _executing.get() is guest or not guest.cancelled():
            return super().cancel(msg)
        guest.put_off.append(msg)
        # anyio cancels until the task has left its scope, and its own calls in the step spin until that arrives.
        if guest.has_begun and "cancel scope" in str(msg):
            guest.passed_on += 1
            super().cancel(msg)
        return True


class Guest(Generator[Any, Any, None]):
    """A step that its host awaits. When it has ended, the cancellations that were put off arrive.

    Args:
        host: The task, which must await this next.
        coroutine: The step.
        variables: Its context variables.
        cancelled: Is told of each cancellation from outside. Returns False if the run is over, so that it goes to the step.
    """

    def __init__(
        self,
        host: Host,
        coroutine: Coroutine[Any, Any, None],
        variables: Context,
        cancelled: Callable[[], bool],
    ) -> None:
        self.coroutine, self.cancelled = coroutine, cancelled
        self.put_off: list[Any] = []
        """The messages of the cancellations from outside."""
        self.passed_on = 0
        """How many of them the step has got too."""
        self.has_begun = False
        self._host, self._variables = host, variables
        variables.run(_executing.set, self)
        host.guest = self

    def __await__(self) -> Guest:
        return self

    def send(self, value: Any) -> Any:
        """Resume the step."""
        self.has_begun = True
        return self._variables.run(self.coroutine.send, value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the step."""
        return self._variables.run(self.coroutine.throw, *error)

    def leave(self) -> None:
        """Give the host back to the function."""
        self._host.guest = None
        self._variables.run(_executing.set, None)  # It would refer to this object in a circle.
        for _ in range(self.passed_on):
            self._host.uncancel()
        for message in self.put_off:
            self._host.cancel(message)


def cancel_step(task: asyncio.Task[Any]) -> None:
    """Interrupt the step that a task executes."""
    asyncio.Task.cancel(task)
