"""How a pool tells the monitor that its writes fail, though it cannot store that."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from dura.records import write_faults
from dura.records.write_faults import WriteCause
from dura.store.core.backend import Backend, PoolLock

_SHOWN_SECONDS: Final = 30.0
"""How long a failure of the disk is reported before a write tests whether it lasts."""


class FaultReport:
    """Holds a `Backend.fault_lock` while the writes of this process fail. It does nothing until one has failed.

    Args:
        database: The store.
        write: Makes a small write, and raises no error of the store.
    """

    def __init__(self, database: Backend, write: Callable[[], None]) -> None:
        self._database, self._write = database, write
        self._cleared = database.failed_write
        """The last failure that is known to be over."""
        self._locked: tuple[int, float] | None = None
        """The store's `data_version` while writes meet a lock, and since when it has been that."""
        self._cause: WriteCause | None = None
        self._lock: PoolLock | None = None

    def renew(self) -> None:
        """Call it about once a second."""
        failed = self._database.failed_write
        if failed is None or failed is self._cleared:
            return
        cause, at = failed
        if cause == "locked" or monotonic() - at >= _SHOWN_SECONDS:
            self._write()
            if self._database.failed_write is failed:
                self._cleared, self._locked = failed, None
                self.stop()
                return
        if cause == "locked" and not self._has_stood_still():
            self.stop()
        elif cause != self._cause:
            self.stop()
            self._cause, self._lock = cause, self._database.fault_lock(cause)

    def stop(self) -> None:
        """End the report."""
        lock, self._lock, self._cause = self._lock, None, None
        if lock is not None:
            lock.release()

    def _has_stood_still(self) -> bool:
        """Whether nothing has been committed for long. Writers that take turns may keep a short wait from ever succeeding."""
        version = self._database.data_version()
        if self._locked is None or self._locked[0] != version:
            self._locked = version, monotonic()
        return monotonic() - self._locked[1] >= write_faults.LONG_LOCK_SECONDS
