"""Reads the files and pipes that users give, and replaces and removes the user's own small files.

Windows cannot replace or remove a file that is open. Another process usually has it open only briefly, to
read it or scan it for viruses, or while exiting. So on Windows these operations are retried a few times.

Editors on Windows begin UTF-8 with a byte order mark, and `>` in Windows PowerShell writes UTF-16. Both are
read. A code page is never guessed, since a wrong guess would change the text in silence.
"""

import json
import os
import select
import shutil
import stat
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dura.base.system.files.files import READ_BYTES

_PAUSES: Final = (0.01, 0.05, 0.1, 0.3, 0.5) if sys.platform == "win32" else ()
"""Seconds to sleep before each retry. Only Windows retries."""

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    from dura.base.system.win32 import function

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


def read_at_most(path: Path, size: int) -> bytes:
    """Read up to `size` bytes of a file, without blocking on a named pipe or reading a device endlessly."""
    with open(path, "rb", opener=lambda path, _: open_input(path)) as file:
        return file.read(size) or b""


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file by a new one. Readers see either the old or the new file.

    Only this user can read it; on Windows it has the permissions of its folder.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    # On Windows, `tempfile.mkstemp` tries billions of names in a folder that may not be written.
    fresh = path.with_name(f".{path.name}-{os.urandom(8).hex()}")
    try:
        with open(fresh, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        _replace(fresh, path)
    except OSError:
        with suppress(OSError):
            os.unlink(fresh)
        raise


def remove_folder(path: Path) -> None:
    """Remove a folder with all that it holds, as far as that is possible."""
    shutil.rmtree(path, ignore_errors=True)
    for pause in _PAUSES:
        if os.path.exists(path):
            time.sleep(pause)
            shutil.rmtree(path, ignore_errors=True)


def _replace(fresh: Path, path: Path) -> None:
    for pause in _PAUSES:
        with suppress(PermissionError):
            return os.replace(fresh, path)
        time.sleep(pause)
    return os.replace(fresh, path)


def decode_text(content: bytes, encoding: str | None = None, advice: str = "Save it as UTF-8") -> str:
    r"""Return a file's text, without a byte order mark, and with `\n` for each `\r\n`.

    Args:
        content: The file's bytes.
        encoding: The encoding that the user has named. None means UTF-8, UTF-16 or UTF-32.
        advice: What the error tells the user to do if the file has another encoding.

    Raises:
        ValueError: The content is not text in that encoding. The message begins with "it", so that the caller
            can put the file's name before it.
    """
    encoding = encoding or json.detect_encoding(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(
            f"it is not {encoding.upper().removesuffix('-SIG')} text: line {line} has the byte "
            f"0x{error.object[error.start]:02x}. {advice}"
        ) from error
    if "\0" in text:
        raise ValueError("it has NUL bytes, like a binary file or a mix of two encodings. Save it as UTF-8")
    # A program may have added a second byte order mark.
    return text.lstrip("\ufeff").replace("\r\n", "\n")
