"""The calls of steps that are executing, and the threads that execute them."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import get_ident
from typing import Final, Protocol, TypeVar

from dura.app.replay.spawns import Spawns
from dura.locks import Lock

R = TypeVar("R")

_POLL_SECONDS: Final = 0.005


class Executing(Protocol):
    """A call of a step's function."""

    has_returned: bool
    is_abandoned: bool

    @property
    def run(self) -> object:
        """The run that has made the call."""

    @property
    def spawns(self) -> Spawns:
        """The spawns inside it."""

    def abandon(self, *, keeps_result: bool) -> bool:
        """Stop waiting for it. Returns False if it has returned meanwhile."""


class StepThreads:
    """The threads of an ordinary function that execute steps. Its run must not end while one does, or the step would be repeated."""

    __slots__ = ("_ending", "busy")

    def __init__(self) -> None:
        self.busy: dict[int, Executing] = {}
        """By their threads."""
        self._ending = Lock()

    def enter(self, step: Executing) -> None:
        """Note that this thread executes a step. Check afterwards whether the run has ended: the thread that ends it waits for steps last."""
        self.busy[thread := get_ident()] = step
        # `alone` takes the lock before it looks for steps, so one of the two threads sees the other.
        if self._ending.locked():
            self.leave(thread)
            with self._ending:
                self.busy[thread] = step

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
