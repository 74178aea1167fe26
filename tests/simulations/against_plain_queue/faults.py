"""What interrupts a program, and where."""

from collections.abc import Callable, Collection
from enum import StrEnum


class Fault(StrEnum):
    EXCEPTION = "exception"
    """The function raises an exception, and is retried."""
    CRASH = "crash"
    """The worker dies, and its lease expires."""
    STOP = "stop"
    """The worker shuts down, and hands its task back."""
    REQUEUE = "requeue"
    """The task fails for good, and an operator requeues it."""


class WorkerGone(BaseException):
    """Unwinds a function whose worker has crashed or stopped."""


class Points:
    """Counts the points that a program passes in all its attempts, and interrupts it at the chosen ones."""

    def __init__(self, chosen: Collection[int], interrupt: Callable[[], None]) -> None:
        self._chosen, self._interrupt = chosen, interrupt
        self.passed = 0
        self.faults = 0
        self.on_fault: Callable[[], None] = lambda: None

    def __call__(self) -> None:
        self.passed += 1
        if self.passed in self._chosen:
            self.faults += 1
            self.on_fault()
            self._interrupt()
