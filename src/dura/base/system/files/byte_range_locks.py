"""Locks single bytes of files and folders, and finds out who holds a lock. This does nothing outside Linux.

The locks are open file description locks (`F_OFD_SETLK`), which the kernel releases when the process ends.
They leave no file, need no disk space and no process ids, and work between containers that share the folder.
This module calls them "kept" locks: unlike POSIX locks, they are kept when other code in this process closes a
descriptor of the same file.
"""

import os
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from operator import call
from typing import Any, Final, Literal

from dura.base.system.processes.processes import at_fork

if sys.platform == "linux":
    import fcntl

_F_OFD_GETLK: Final = 36
_F_OFD_SETLK: Final = 37
"""The kernel's command numbers, which `fcntl` lacks if Python was built with the headers of an old glibc."""

_FLOCK: Final = struct.Struct("hhqqi0q")
"""`struct flock`: type, whence, start, length, process id. A length of 0 means an unbounded range."""

_open_locks: set[int] = set()
"""Descriptors of this process's locks."""


def has_kept_locks(file: bytes) -> bool:
    """Whether the file system of `file` supports open file description locks.

    This opens and closes the file, so this process must hold no POSIX locks on it.

    Raises:
        OSError: The file system refuses such locks.
    """
    if sys.platform != "linux":
        return False
    else:
        opened: list[int] = []
        try:
            # Open and record the descriptor in one C call, so that Ctrl-C cannot leak it.
            opened.extend(map(os.open, [file], [os.O_RDONLY]))
            lock_within(opened[0], 0, 1)
            return os.access(f"/proc/self/fd/{opened[0]}", os.F_OK)
        finally:
            if opened:
                os.close(opened[0])


def share(descriptor: int, byte: int, *, kept: bool = True) -> None:
    """Take a shared lock on a byte: an open file description lock if `kept`, else a POSIX lock like SQLite's."""
    if sys.platform == "linux":
        wanted = _FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0)
        fcntl.fcntl(descriptor, _F_OFD_SETLK if kept else fcntl.F_SETLK, wanted)


def unlock(descriptor: int) -> None:
    """Release all open file description locks of a descriptor."""
    if sys.platform == "linux":
        fcntl.fcntl(descriptor, _F_OFD_SETLK, _FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 0, 0))


def lock_within(descriptor: int, start: int, length: int) -> int | None:
    """Return the start offset of some lock that overlaps the range, or None if there is none.

    The descriptor's own open file description locks are ignored.
    """
    if sys.platform != "linux":
        return None
    else:
        asked = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
        kind, _, byte, *_ = _FLOCK.unpack(fcntl.fcntl(descriptor, _F_OFD_GETLK, asked))
        return None if kind == fcntl.F_UNLCK else int(byte)


def close_unless_locked(descriptors: list[int], byte: int) -> None:
    """Close a file's descriptors and empty the list, unless somebody holds a lock on `byte`.

    The byte is locked exclusively while they are closed, so that nobody can lock it in between.
    """
    if sys.platform == "linux" and lock_within(descriptors[0], byte, 1) is None:
        # Lock through a fresh descriptor. A child forked without Python's fork hooks may share the existing
        # descriptors, and would keep the exclusive lock alive.
        descriptors.extend(map(os.open, [f"/proc/self/fd/{descriptors[0]}"], [os.O_RDWR]))
        wanted = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, byte, 1, 0)
        lock = partial(fcntl.fcntl, descriptors[-1], _F_OFD_SETLK, wanted)
        steps: list[Any] = [lock, descriptors.clear, *(partial(os.close, each) for each in descriptors)]
        list(map(call, steps))  # Run all steps in one C call, so that Ctrl-C cannot leave the file locked.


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
            with open("/proc/locks", encoding="utf-8") as locks:
                lines = locks.read().splitlines()
            for line in lines:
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
