"""Locks single bytes of a folder, and finds out who holds a lock. This does nothing outside Linux.

The locks are open file description locks (`F_OFD_SETLK`), which the kernel releases when the process ends.
They leave no file, need no disk space and no process ids, and work between containers that share the folder.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Literal

from dura.base.system.forks import at_fork
from dura.base.system.kept_locks import lock_within, share

_open_locks: set[int] = set()
"""Descriptors of this process's locks."""


class FolderLock:
    """A shared lock on one byte of a folder, which is held until `release`, or until this process ends."""

    def __init__(self, folder: str, byte: int) -> None:
        self.taken = False
        """Whether the lock was acquired."""
        self._descriptor = -1
        if sys.platform == "linux":
            with suppress(OSError):
                self._descriptor = _open_folder(folder)
                _open_locks.add(self._descriptor)
                share(self._descriptor, byte)
                self.taken = True

    def release(self) -> None:
        """Release the lock. It may be called again."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor in _open_locks:
            _open_locks.remove(descriptor)
            os.close(descriptor)


def locked_bytes(folder: str, starts: Iterable[int], length: int) -> dict[int, int | None]:
    """Test byte ranges of a folder for locks. Each range begins at one of `starts` and has `length` bytes.

    Return a map from each start to the offset of a lock in that range, or to None if it has no lock. Ranges
    that cannot be tested are omitted.
    """
    found: dict[int, int | None] = {}
    if sys.platform == "linux":
        with suppress(OSError):
            descriptor = _open_folder(folder)
            try:
                for start in starts:
                    found[start] = lock_within(descriptor, start, length)
            finally:
                os.close(descriptor)
    return found


def lock_holders(path: str, byte: int, kind: Literal["READ", "WRITE"]) -> list[int]:
    """Return the ids of the processes that are known to hold a POSIX lock of this kind on a file's byte.

    This reads `/proc/locks`. Testing the lock directly would need a descriptor of the file, and closing that
    would drop this process's own locks.
    """
    holders: list[int] = []
    if sys.platform == "linux":
        with suppress(OSError, ValueError):
            found = os.stat(path)
            file = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
            for line in Path("/proc/locks").read_text("utf-8").splitlines():
                match line.split():
                    case [_, "POSIX", _, held, pid, locked, first, last] if (held, locked) == (kind, file):
                        if last != "EOF" and int(first) <= byte <= int(last) and int(pid) > 0:
                            holders.append(int(pid))
                    case _:
                        pass
    return holders


if sys.platform == "linux":

    def _open_folder(folder: str) -> int:
        return os.open(folder, os.O_RDONLY | os.O_DIRECTORY)


def _close_in_child() -> None:
    """Close the inherited descriptors in a forked child, or the locks would outlive the parent."""
    while _open_locks:
        with suppress(OSError):
            os.close(_open_locks.pop())


at_fork(after_in_child=_close_in_child)
