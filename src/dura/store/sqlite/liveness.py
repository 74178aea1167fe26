"""Detects whether the process of a pool is alive: each pool holds a lock that the kernel releases when the process ends.

The lock covers one byte of the folder that holds the store. The byte's position is a random number in the ids of the pool's
workers, so anyone who reads a lease can test the lock. It needs no process ids, and works between containers that share the folder.

It is a lock of an open file description (`F_OFD_SETLK`, Linux only). It is on the folder, because closing any descriptor of the
store's file would drop the locks that SQLite holds on it for this process. On other systems, worker ids have no such number, and
the runs of dead processes wait until their leases expire.
"""

from __future__ import annotations

import fcntl
import os
import struct
import sys
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from dura.store.lifecycle.holders import new_pool_number

_FLOCK: Final = "hhqqi0q"
"""`struct flock`: type, whence, start, length, process."""

_open_locks: set[int] = set()
"""Descriptors of this process's locks."""


class PoolLock:
    """A lock that is held until `release`, or until this process ends."""

    def __init__(self, path: str) -> None:
        """Take a lock in the folder of the store at this path, if the system has such locks."""
        self.suffix = ""
        """The end of the ids of the pool's workers, which others need to test the lock; empty if there is no lock."""
        self._descriptor = -1
        if sys.platform == "linux":
            number = new_pool_number()
            with suppress(OSError):
                self._descriptor = _open_directory(path)
                _open_locks.add(self._descriptor)
                fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLK, _byte(fcntl.F_RDLCK, number))
                self.suffix = f"~{number}"

    def release(self) -> None:
        """Release the lock. It may be called again."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor in _open_locks:
            _open_locks.remove(descriptor)
            os.close(descriptor)


def living(path: str, numbers: Collection[str]) -> dict[str, bool]:
    """Whether a process holds the lock of each pool, by the pool's number. Empty if the system has no such locks."""
    found: dict[str, bool] = {}
    if numbers and sys.platform == "linux":
        with suppress(OSError):
            directory = _open_directory(path)
            try:
                for number in numbers:
                    answer = fcntl.fcntl(directory, fcntl.F_OFD_GETLK, _byte(fcntl.F_WRLCK, number))
                    found[number] = struct.unpack(_FLOCK, answer)[0] != fcntl.F_UNLCK
            finally:
                os.close(directory)
    return found


def _open_directory(path: str) -> int:
    return os.open(os.path.dirname(os.path.realpath(path)), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def _byte(kind: int, number: str) -> bytes:
    return struct.pack(_FLOCK, kind, os.SEEK_SET, int(number, 16), 1, 0)


def _close_in_child() -> None:
    """A forked child shares the parent's descriptors: the lock would outlive the process that took it."""
    while _open_locks:
        with suppress(OSError):
            os.close(_open_locks.pop())


os.register_at_fork(after_in_child=_close_in_child)
