"""Linux's open file description locks (`F_OFD_SETLK`), which this package calls "kept" locks.

Unlike POSIX locks, they are kept when other code in this process closes a descriptor of the same file.
"""

from __future__ import annotations

import os
import struct
import sys
from functools import partial
from operator import call
from typing import Any, Final

if sys.platform == "linux":
    import fcntl

_F_OFD_GETLK: Final = 36
_F_OFD_SETLK: Final = 37
"""The kernel's command numbers, which `fcntl` lacks if Python was built with the headers of an old glibc."""

_FLOCK: Final = struct.Struct("hhqqi0q")
"""`struct flock`: type, whence, start, length, process id. A length of 0 means an unbounded range."""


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
