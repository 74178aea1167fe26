"""Counts the threads that are using a store, so that the process is only suspended while there are none.

A process that is suspended (Ctrl-Z) during a write keeps the write lock, which blocks every worker. One that
is suspended during a read keeps SQLite's write-ahead log from shrinking.
"""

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
        """Mark the block as using a store. Entry blocks during `paused`, so the main thread must not call this."""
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
        """Keep threads from starting to use a store during the block.

        Yields whether the uses that were already running have ended within `patience` seconds.
        """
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
"""The only instance. It is process-wide, because a stop signal suspends all threads of the process."""
