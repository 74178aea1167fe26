"""Counts the threads that are reading or writing a store, so that the process can be stopped while there are none.

A process that is stopped in a write keeps the write lock, which halts every worker. One that is stopped in a read keeps the log from shrinking.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final


class StoreUses:
    """A readers-writer lock: any number of threads may use the stores, unless they are paused."""

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._count = 0
        self._is_paused = False

    @contextmanager
    def use(self) -> Iterator[None]:
        """Read or write inside the block, which waits while the uses are paused. The main thread must not call this."""
        with self._condition:
            self._condition.wait_for(lambda: not self._is_paused)
            self._count += 1
        try:
            yield
        finally:
            with self._condition:
                self._count -= 1
                self._condition.notify_all()

    @contextmanager
    def paused(self, patience: float) -> Iterator[bool]:
        """Let no use begin inside the block. Yields whether those under way have ended within `patience` seconds."""
        try:
            with self._condition:
                self._is_paused = True
                have_ended = self._condition.wait_for(lambda: not self._count, patience)
            yield have_ended
        finally:
            with self._condition:
                self._is_paused = False
                self._condition.notify_all()


STORE_USES: Final = StoreUses()
"""There is one for the process, because a signal stops all of its threads."""
