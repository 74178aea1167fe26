"""Waking the idle workers of this process when there may be work for them."""

from __future__ import annotations

import math
import sys
import time
from typing import Final

from dura.locks import Lock
from dura.store.core.interrupts import start_clean_up
from dura.system.waits import slices

_MARGIN_SECONDS: Final = 1.0
"""How late the worker that looks on behalf of others may be before one of them looks itself."""

_CHECK_SECONDS: Final = 3.0
"""How often the others check that there is such a worker: it may have been woken, and hang since."""


class _Waiter:
    """An idle worker."""

    __slots__ = ("lane", "looks", "until", "woken")

    def __init__(self, lane: int | None, until: float) -> None:
        self.lane = lane
        self.until = until
        """When it looks for work without being woken, unless another worker of its lane does before."""
        self.looks = False
        """Whether it looks for the other workers of its lane too."""
        self.woken = Lock()
        """Released to wake it."""
        self.woken.acquire()

    def is_woken_within(self, seconds: float) -> bool:
        return any(self.woken.acquire(timeout=part) for part in slices(seconds))


class WorkSignal:
    """What the idle workers of a pool wait for.

    A worker reads `version` before it looks for work, and passes it to `wait`, so that it does not miss work that comes in between.
    Workers that may claim different runs wait in different lanes, so that a run wakes a worker that may claim it.
    """

    def __init__(self) -> None:
        self.version = 0
        """Rises whenever there may be work."""
        self._lock = Lock()
        self._waiting: list[_Waiter] = []
        self._watching: list[_Waiter] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def wait(self, lane: int | None, version: int, timeout: float) -> None:
        """Wait until there may be work that was not there at `version`, for `timeout` seconds at most.

        If another worker of the lane looks for work before the timeout, this one waits until it is woken: one that finds a run
        calls `notify`. So an idle pool reads the store once per poll interval, not once per worker. If that worker hangs or has
        ended, another one looks some seconds later.
        """
        waiter = _Waiter(lane, time.monotonic() + timeout)
        try:
            with self._lock:
                if self.version != version:
                    return
                seconds = self._seconds_to_wait(waiter)
                self._waiting.append(waiter)
            while not waiter.is_woken_within(seconds) and not waiter.looks:
                waiter.until = math.inf
                with self._lock:
                    seconds = self._seconds_to_wait(waiter)
            self._leave(waiter)
        except BaseException:
            start_clean_up((self._pass_on, (waiter,)))
            raise

    def watch(self, version: int, timeout: float) -> None:
        """`wait`, for a worker whose run stays at a wait. Every notification wakes it, in addition to the idle workers."""
        waiter = _Waiter(None, math.inf)
        with self._lock:
            if self.version != version:
                return
            self._watching.append(waiter)
        if not waiter.woken.acquire(timeout=timeout):
            with self._lock:
                if waiter in self._watching:
                    self._watching.remove(waiter)

    def notify(self, runs: int = 1) -> None:
        """Wake up to `runs` idle workers of each lane, and all that `watch`."""
        with self._lock:
            self.version += 1
            self._wake(runs)

    def notify_all(self) -> None:
        """Wake every worker."""
        self.notify(sys.maxsize)

    def _seconds_to_wait(self, waiter: _Waiter) -> float:
        """Find the worker that looks for this one, or let this one look."""
        now = time.monotonic()
        for other in self._waiting:
            if (
                other.looks
                and other.lane == waiter.lane
                and now - _MARGIN_SECONDS < other.until <= waiter.until
            ):
                return min(other.until + _MARGIN_SECONDS - now, _CHECK_SECONDS)
        waiter.looks = True
        if waiter.until == math.inf:
            waiter.until = now
        return max(waiter.until - now, 0)

    def _leave(self, waiter: _Waiter) -> None:
        with self._lock:
            if waiter in self._waiting:
                self._waiting.remove(waiter)

    def _pass_on(self, waiter: _Waiter) -> None:
        """Wake another worker in place of one that was interrupted."""
        self._leave(waiter)
        self.notify()

    def _wake(self, runs: int) -> None:
        while self._watching:
            self._watching.pop().woken.release()
        woken: dict[int | None, int] = {}
        for waiter in self._waiting[:]:
            woken[waiter.lane] = woken.get(waiter.lane, 0) + 1
            if woken[waiter.lane] <= runs:
                self._waiting.remove(waiter)
                waiter.woken.release()
