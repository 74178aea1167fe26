"""Lock files that show whether the process that created them is alive, on systems that cannot lock a folder.

Testing a file creates and changes nothing, and any number of processes can test it at once.

- On Windows, the owner keeps the file open without sharing it, so it cannot be opened, removed or moved.
  Windows removes it when the owner ends, however it ends. Only a power cut leaves it behind.
- On macOS, the owner holds an `flock`. Anyone may remove the file, or replace it with a copy. So the owner
  writes the file's inode number into it once it has the lock, and only a file that contains its own inode
  number is trusted. Without such a file, the owner counts as dead only if no process has its id.
"""

import atexit
import os
import sys
from contextlib import suppress
from typing import Final

from dura.base.system.processes.processes import at_fork, local_presence

KIND = {"win32": "w", "darwin": "m"}.get(sys.platform, "")
"""The letter for this system's lock files; empty if it uses none. One system cannot see the locks of another."""

_held: Final[dict[str, int]] = {}
"""The descriptors or handles of this process's files, by path."""


def hold(path: str) -> bool:
    """Create a file and lock it until `release`, or until this process ends. Returns whether that was possible."""
    with suppress(OSError):
        _create(path)
        # Some network file systems accept a lock, and do not keep it.
        if is_held(path, os.getpid()):
            return True
    release(path)
    return False


def release(path: str) -> None:
    """Remove and unlock a file that `hold` created. This does nothing if repeated, or in a forked child."""
    if (opened := _held.pop(path, None)) is not None:
        _close(path, opened)


if sys.platform == "win32":
    import ctypes
    from ctypes import wintypes

    from dura.base.system.win32 import close_handle, function

    _create_file: Final = function(
        "CreateFileW",
        *(wintypes.HANDLE, wintypes.LPCWSTR, wintypes.DWORD, wintypes.DWORD, wintypes.LPVOID),
        *(wintypes.DWORD, wintypes.DWORD, wintypes.HANDLE),
    )
    _INVALID_HANDLE: Final = wintypes.HANDLE(-1).value
    _GENERIC_READ: Final = 0x80000000
    _SHARE_NOTHING: Final = 0
    _SHARE_ALL: Final = 0x1 | 0x2 | 0x4
    _CREATE_NEW: Final = 1
    _OPEN_EXISTING: Final = 3
    _DELETE_ON_CLOSE: Final = 0x04000000
    _FILE_NOT_FOUND: Final = 2
    _SHARING_VIOLATION: Final = 32

    def is_held(path: str, pid: int) -> bool | None:  # noqa: ARG001
        """Whether the process `pid`, which made the file, still holds it; None if that cannot be known."""
        handle = _create_file(path, _GENERIC_READ, _SHARE_ALL, None, _OPEN_EXISTING, 0, None)
        if handle == _INVALID_HANDLE:
            return {_SHARING_VIOLATION: True, _FILE_NOT_FOUND: False}.get(ctypes.get_last_error())
        close_handle(handle)
        return False

    def _create(path: str) -> None:
        handle = _create_file(path, _GENERIC_READ, _SHARE_NOTHING, None, _CREATE_NEW, _DELETE_ON_CLOSE, None)
        if handle == _INVALID_HANDLE:
            raise ctypes.WinError(ctypes.get_last_error())
        _held[path] = handle

    def _close(path: str, opened: int) -> None:  # noqa: ARG001
        close_handle(opened)

else:
    import fcntl

    def is_held(path: str, pid: int) -> bool | None:
        """Whether the process `pid`, which made the file, still holds it; None if that cannot be known."""
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
            try:
                if os.read(descriptor, 64) == _inode(descriptor):
                    fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
                    return False
            except BlockingIOError:
                return True
            finally:
                os.close(descriptor)
        return False if local_presence(pid) == "gone" else None

    def _create(path: str) -> None:
        _held[path] = descriptor = os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o644)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with suppress(OSError):  # Some file systems have no modes.
            os.fchmod(descriptor, 0o644)  # Other users must be able to test the lock, whatever the umask.
        os.ftruncate(descriptor, 1)  # On FAT and exFAT, an empty file has a provisional inode.
        os.write(descriptor, _inode(descriptor))

    def _inode(descriptor: int) -> bytes:
        return b"%d\n" % os.fstat(descriptor).st_ino

    def _close(path: str, opened: int) -> None:
        with suppress(OSError):
            os.remove(path)
        os.close(opened)

    @atexit.register
    def _remove_at_exit() -> None:
        """Remove the lock files at exit, but keep their descriptors open, since daemon threads still run."""
        for path in tuple(_held):
            with suppress(OSError):
                os.remove(path)

    def _close_in_child() -> None:
        """Close the inherited descriptors in a forked child, or the locks would outlive the parent."""
        while _held:
            with suppress(OSError):
                os.close(_held.popitem()[1])

    at_fork(after_in_child=_close_in_child)
