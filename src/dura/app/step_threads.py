"""The threads of an ordinary function that execute steps. Its run must not end while one does, or the step would be repeated."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import get_ident
from typing import Final, Protocol, TypeVar

from dura.locks import Lock

R = TypeVar("R")

_POLL_SECONDS: Final = 0.005


class Abandonable(Protocol):
    """A step's function that is executing."""

    def abandon(self, *, keeps_result: bool) -> bool:
        """Stop waiting for it. Returns False if it has returned meanwhile."""


class StepThreads:
    """The steps that are executing."""

    __slots__ = ("_ending", "busy")

    def __init__(self) -> None:
        self.busy: dict[int, Abandonable] = {}
        """By their threads."""
        self._ending = Lock()

    def enter(self, step: Abandonable) -> None:
        """Note that this thread executes a step. Check afterwards whether the run has ended: the thread that ends it waits for steps last."""
        with self._ending:
            self.busy[get_ident()] = step

    def leave(self, thread: int | None = None) -> None:
        """Note that nobody has to wait for a thread any more; by default for this one."""
        self.busy.pop(thread or get_ident(), None)

    def wait(self) -> None:
        """Wait for the steps on other threads."""
        while set(self.busy) - {get_ident()}:
            time.sleep(_POLL_SECONDS)

    def alone(self, call: Callable[..., R], *args: object) -> R:
        """Make a call that may end the run, while no step executes or begins."""
        with self._ending:
            self.wait()
            return call(*args)
