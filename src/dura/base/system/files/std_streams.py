"""The standard streams of a command: terminals, pipes and their encodings."""

import codecs
import errno
import io
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TextIO

_PLAIN_SIGNS: Final = {
    sign: plain
    for signs, plain in {
        "✓└├┤┬": "+", "✗⊘": "x", "▲": "!", "●◆■": "*", "○◐◷": "o", "→▸▶": ">", "◂": "<", "↑": "^", "─": "-", "│┊‖": "|",
        "·░▁▂⣀": ".", "━▃▄▅▆▇█⣤⣶⣿": "#", "…": "...", "↵": "\\n", "≠": "!=", "≤": "<=", "≥": ">=", "↻": "@",
    }.items()
    for sign in signs
}  # fmt: skip
"""ASCII replacements for the symbols in dura's output, for code pages that lack them."""


def prepare_streams() -> None:
    """Make standard output and standard error accept any text. Call this before anything is printed.

    A character that a stream cannot encode is written as an escape. On Windows, where pipes and files have a
    legacy code page, symbols such as `✓` become ASCII. On Windows this also enables escape sequences in a
    console, and makes a closed pipe raise `BrokenPipeError`.
    """
    errors = "backslashreplace"
    if sys.platform == "win32":
        errors = "dura.plain"
        codecs.register_error(errors, _plain)
        with suppress(OSError, ValueError):
            own = sys.__stdout__
            if own is not None and own is sys.stdout and stat.S_ISFIFO(os.fstat(own.fileno()).st_mode):
                own.flush()
                sys.stdout = _reopened(own)
        _allow_escape_sequences(sys.stdout)
        _allow_escape_sequences(sys.stderr)
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, ValueError):
            stream.reconfigure(errors=errors)  # type: ignore[union-attr]


def prepare_worker_streams() -> None:
    """Make standard output write each line at once, and make both streams drop their text if nobody reads it.

    Otherwise, each `print` would fail its task once the terminal or the pipe has closed.
    """
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        # The file is changed in place, because log handlers and libraries keep references to the streams.
        buffer = getattr(stream, "buffer", None)
        file = getattr(buffer, "raw", buffer)
        if isinstance(file, io.FileIO):
            vars(file).setdefault("write", partial(_write_or_drop, file.write))
    # If the application has replaced `sys.stdout`, the replacement often passes its text on to the original.
    for stream in (sys.stdout, sys.__stdout__):
        with suppress(AttributeError, OSError, ValueError):
            stream.reconfigure(line_buffering=True)  # type: ignore[union-attr]


def is_terminal(stream: TextIO | None) -> bool:
    """Return whether the stream is a terminal. A stream that was closed before the start is None."""
    try:
        if stream is None or not stream.isatty():
            return False
    except ValueError:
        return False
    if sys.platform == "win32":
        # On Windows, `isatty` is also true for NUL.
        with suppress(AttributeError, OSError, ValueError):  # The stream may have no descriptor.
            return _console_mode(stream.fileno()) is not None
    return True


def unbuffered(descriptor: int, like: TextIO) -> TextIO:
    """Return an unbuffered text stream on `descriptor`, with the encoding of `like`.

    Closing it cannot fail, and leaves the descriptor open.
    """
    # A Windows console needs `open`, which alone selects the class that writes Unicode to it.
    file = open(descriptor, "wb", 0, closefd=False) if os.isatty(descriptor) else _Output(descriptor)  # noqa: SIM115
    return io.TextIOWrapper(file, like.encoding, like.errors, write_through=True)


class _Output(io.FileIO):
    """An output file that raises `BrokenPipeError` for a closed pipe, which Windows reports as `EINVAL`."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, "w", closefd=False)

    def write(self, content: Any, /) -> int:
        try:
            return super().write(content)
        except OSError as error:
            if sys.platform == "win32" and error.errno == errno.EINVAL:
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from error
            raise


def _write_or_drop(write: Callable[[Any], int], content: Any) -> int:
    try:
        return write(content)
    except OSError as error:
        # A terminal that has closed reports `EIO`, and a closed pipe on Windows `EINVAL`.
        if not isinstance(error, ConnectionError) and error.errno not in (errno.EIO, errno.EINVAL):
            raise
        return memoryview(content).nbytes


def _reopened(stream: Any) -> TextIO:
    # A stream that `python -u` left without a buffer is flushed after each line.
    by_line = stream.line_buffering or stream.write_through
    return io.TextIOWrapper(
        io.BufferedWriter(_Output(stream.fileno())), stream.encoding, line_buffering=by_line
    )


def _plain(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    lacking = "".join(_PLAIN_SIGNS.get(each, each) for each in error.object[error.start : error.end])
    return lacking.encode("ascii", "backslashreplace").decode(), error.end


if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    from dura.base.system.win32 import function

    _get_console_mode: Final = function("GetConsoleMode", wintypes.BOOL, wintypes.HANDLE, wintypes.LPDWORD)
    _set_console_mode: Final = function("SetConsoleMode", wintypes.BOOL, wintypes.HANDLE, wintypes.DWORD)
    _VIRTUAL_TERMINAL_PROCESSING: Final = 0x4

    def _console_mode(descriptor: int) -> int | None:
        mode = wintypes.DWORD()
        return mode.value if _get_console_mode(msvcrt.get_osfhandle(descriptor), ctypes.byref(mode)) else None

    def _allow_escape_sequences(stream: TextIO) -> None:
        with suppress(AttributeError, OSError, ValueError):
            if (mode := _console_mode(stream.fileno())) is not None:
                _set_console_mode(msvcrt.get_osfhandle(stream.fileno()), mode | _VIRTUAL_TERMINAL_PROCESSING)
