"""Waits until a socket is ready or a file is written."""

import os
import select
import sys
import time
from contextlib import suppress
from typing import Any, Final
lazy import ctypes

REUSES_ADDRESS: Final = sys.platform != "win32"
"""Whether a server should set `SO_REUSEADDR`, so that it can bind its port again right after a restart.

On Windows, the option would let it take a port that is in use.
"""

_WRITTEN: Final = 0x2
_TOUCHED: Final = 0x4 | 0x400 | 0x800
"""inotify event masks: `_WRITTEN` for a write, and `_TOUCHED` for a file that was touched, deleted or moved."""

_READ_BYTES: Final = 4096


def wait_for_socket(descriptor: int, seconds: float, writable: bool = False) -> bool:
    """Wait up to `seconds` until a socket is readable or has failed, and return False on a timeout.

    With `writable`, the wait also ends when the socket is writable.
    """
    if sys.platform == "win32":
        return any(select.select([descriptor], [descriptor] if writable else [], [descriptor], seconds))
    else:
        ready = select.poll()  # `select.select` refuses descriptors above 1023.
        ready.register(descriptor, select.POLLIN | select.POLLOUT if writable else select.POLLIN)
        return bool(ready.poll(1000 * seconds))


def c_library() -> Any:
    """Load the C library, on Linux. Returns None elsewhere, and in builds of Python that come without ctypes."""
    with suppress(ImportError, OSError):
        if sys.platform == "linux":
            return ctypes.CDLL(None)
    return None


class WatchedFile:
    """A file whose changes the kernel reports, on Linux. The standard library does not cover inotify.

    Args:
        path: The file.
        ignores_writes: Whether only touching, deleting or moving the file counts as a change.
    """

    def __init__(self, path: str, *, ignores_writes: bool = False) -> None:
        self.watching = False
        """Whether `wait` returns early when the file is changed."""
        self.descriptor = -1
        """The descriptor is readable from a change until `clear` is called. It is -1 without inotify."""
        self._path = os.fsencode(path)
        self._mask = _TOUCHED if ignores_writes else _TOUCHED | _WRITTEN
        self._library = c_library()
        # Some C libraries come without inotify.
        with suppress(AttributeError):
            if sys.platform == "linux" and self._library is not None:
                self.descriptor = self._library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)

    def watch(self) -> None:
        """Forget the changes so far, and watch the file that is now at the path."""
        if self.descriptor >= 0:
            self.clear()
            self.watching = self._library.inotify_add_watch(self.descriptor, self._path, self._mask) >= 0

    def clear(self) -> None:
        """Forget the changes so far."""
        try:
            while len(os.read(self.descriptor, _READ_BYTES)) == _READ_BYTES:
                pass
        except BlockingIOError:
            pass

    def wait(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds for the file to be changed. Returns whether it was."""
        if self.watching:
            return wait_for_socket(self.descriptor, timeout)
        time.sleep(timeout)
        return False

    def close(self) -> None:
        if self.descriptor >= 0:
            os.close(self.descriptor)
        self.watching, self.descriptor = False, -1
