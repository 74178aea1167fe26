"""Keeps an execution from ending while a step executes on another thread, whose result would then be lost."""

import time
from collections.abc import Callable, Mapping
from threading import get_ident
from typing import Final

from dura.app.execution.calling_code import Executing
from dura.base.runtime.locks import Lock

_POLL_SECONDS: Final = 0.005


class StepThreads:
    """The threads on which an ordinary function is executing steps."""

    __slots__ = ("_busy", "_ending", "busy")

    def __init__(self) -> None:
        self._busy: dict[int, Executing] = {}
        self.busy: Mapping[int, Executing] = self._busy
        """The executing steps by thread."""
        self._ending = Lock()
        """Held during a call that may end the run, so that no step begins."""

    def enter(self, thread: int, call: Executing) -> None:
        """Record that a thread begins a step. The caller must then find out whether the run has ended."""
        # This thread writes `_busy` and then checks the lock, while `alone` does the reverse. So if they race, at
        # least one of them notices the other.
        self._busy[thread] = call
        if self._ending.locked():
            self._busy.pop(thread, None)
            with self._ending:
                self._busy[thread] = call

    def leave(self, thread: int) -> None:
        """Record that the run need no longer wait for the step of a thread."""
        self._busy.pop(thread, None)

    def wait(self) -> None:
        """Wait for the steps on other threads."""
        while self._busy and set(self._busy) - {get_ident()}:
            time.sleep(_POLL_SECONDS)

    def alone[R](self, call: Callable[..., R], *args: object) -> R:
        """Make a call that may end the run, once no other thread executes a step or can begin one."""
        with self._ending:
            self.wait()
            return call(*args)
