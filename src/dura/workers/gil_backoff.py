"""Backing off while a handler computes: a process of a pool leaves the claiming to the other processes.

Beside a handler that computes in Python, each statement of another thread waits for the interpreter lock (the
GIL). In the middle of a transaction that thread keeps SQLite's write lock meanwhile, and blocks every other
process. So after a slow claim a worker measures whether another thread holds the interpreter lock. While one
does, the workers of the process claim one at a time, and pause after each claim.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Final

from dura.base.locks import Lock

_SLOW: Final = 4
"""A claim that takes this many GIL switch intervals triggers a check for a thread that hogs the GIL."""

_SAMPLES: Final = 3
"""How many waits for the interpreter lock in a row must be long, so that a coincidence does not count."""

_PAUSE_FACTOR: Final = 3
"""The pause after a claim, as a multiple of the time that the claim took."""

_MAX_PAUSE_SECONDS: Final = 2.0
"""Maximum pause after a claim, in seconds."""


class GilBackoff:
    """Throttles the claims of all workers in a process while a handler keeps the GIL busy."""

    def __init__(
        self, *, clock: Callable[[], float] = time.monotonic, is_busy: Callable[[float], bool] | None = None
    ) -> None:
        """Start without a pause. The arguments are for tests; `is_busy` replaces `interpreter_is_busy`."""
        self._clock = clock
        self._is_busy = is_busy or interpreter_is_busy
        self._lock = Lock()
        self._busy = False
        self._until = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether a CPU-bound handler was holding the GIL at the time of the last claim."""
        return self._busy

    def may_claim(self) -> bool:
        """Whether a worker may claim now. If not, it can ask again after `remaining` seconds."""
        with self._lock:
            if self._busy:
                if self._clock() < self._until:
                    return False
                self._until = self._clock() + _MAX_PAUSE_SECONDS
            return True

    def remaining(self) -> float:
        """Return the seconds until workers may claim again; zero or less if they may now."""
        return self._until - self._clock()

    def record_claim(self, took: float) -> None:
        """Record how many seconds a claim took."""
        interval = sys.getswitchinterval()
        busy = took >= _SLOW * interval and self._is_busy(interval)
        with self._lock:
            self._busy = busy
            self._until = self._clock() + min(_PAUSE_FACTOR * took, _MAX_PAUSE_SECONDS) if busy else 0.0


def interpreter_is_busy(interval: float) -> bool:
    """Whether another thread holds the interpreter lock for a whole switch interval, several times in a row."""
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        return False  # Without that lock, a long wait only shows that the machine is busy.
    for _ in range(_SAMPLES):
        began = time.monotonic()
        time.sleep(interval / 25)
        if time.monotonic() - began < 0.8 * interval:
            return False
    return True
