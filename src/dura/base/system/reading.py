"""Reading from a file, a pipe or a terminal, without waiting for ever."""

from __future__ import annotations

import os
import select
import stat
import sys
import time
from typing import Final

from dura.base.system.files import READ_BYTES

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    from dura.base.system.windows import function

    _peek: Final = function(
        "PeekNamedPipe",
        wintypes.BOOL,
        wintypes.HANDLE,
        wintypes.LPVOID,
        wintypes.DWORD,
        *[wintypes.LPDWORD] * 3,
    )
    _MAX_PAUSE_SECONDS: Final = 0.05

    def open_input(path: str) -> int:
        """Open a file for `read_some`, and return its descriptor."""
        return os.open(path, READ_BYTES)

    def read_some(descriptor: int, size: int, seconds: float) -> bytes:
        """Read up to `size` bytes, or `b""` at the end. Raises `TimeoutError` if a pipe is silent for `seconds`."""
        if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
            _wait_for_pipe(descriptor, seconds)
        # Unlike `os.read`, this reads a console as UTF-8, and ends at its Ctrl-Z.
        with open(descriptor, "rb", 0, closefd=False) as file:
            return file.read(size)

    def _wait_for_pipe(descriptor: int, seconds: float) -> None:
        """Poll until the pipe has data or its writer has closed it, which makes peeking fail.

        A blocking read would have no timeout, and Ctrl-C could not interrupt it.
        """
        pipe, ready, began = msvcrt.get_osfhandle(descriptor), wintypes.DWORD(), time.monotonic()
        while _peek(pipe, None, 0, None, ctypes.byref(ready), None) and not ready.value:
            if (waited := time.monotonic() - began) >= seconds:
                raise TimeoutError
            time.sleep(min(waited / 4, _MAX_PAUSE_SECONDS))

else:
    _SELECT_LIMIT: Final = 1024

    def open_input(path: str) -> int:
        """Open a file for `read_some`, and return its descriptor."""
        # Without O_NONBLOCK, opening a named pipe waits for its writer.
        return os.open(path, READ_BYTES | os.O_NONBLOCK)

    def read_some(descriptor: int, size: int, seconds: float) -> bytes:
        """Read up to `size` bytes, or `b""` at the end. Raises `TimeoutError` if a pipe is silent for `seconds`."""
        while _is_readable(descriptor, None if os.isatty(descriptor) else seconds):
            try:
                return os.read(descriptor, size)
            except BlockingIOError:
                continue
        raise TimeoutError

    def _is_readable(descriptor: int, seconds: float | None) -> bool:
        if sys.platform == "darwin" and descriptor < _SELECT_LIMIT:
            # On macOS, `poll` does not wait for a device such as /dev/tty, but returns POLLNVAL.
            return bool(select.select([descriptor], [], [], seconds)[0])
        waiting = select.poll()
        waiting.register(descriptor, select.POLLIN)
        return bool(waiting.poll(None if seconds is None else seconds * 1000))
