"""Prints results to standard output, and notes, errors and progress to standard error.

Standard output can be a pipe whose reader has left, a full disk, or a stream that lacks some characters. None of that may
end in a traceback.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from io import UnsupportedOperation
from typing import Final, TextIO

from dura.system.streams import is_terminal, unbuffered
from dura.text.display import printable
from dura.text.durations import duration

_PATIENCE: Final = 0.4
"""Seconds before progress is shown."""

_TICK: Final = 0.25


def say(line: str) -> None:
    """Print a line of the result; it must be printable."""
    print(line)


def note(line: str) -> None:
    """Print a note."""
    _print_safely(sys.stderr, printable(line))


def complain(message: str) -> None:
    """Print an error: what happened, to what, and what to do next."""
    first, *rest = message.split("\n")
    for line in (f"dura: {first}", *(f"      {line}" for line in rest)):
        _print_safely(sys.stderr, printable(line))


def ask(question: str) -> str:
    """Ask on standard error, and read a line of standard input; empty if there is no more."""
    _print_safely(sys.stderr, question, end="")
    return sys.stdin.readline().strip()


def show_progress(line: str) -> None:
    """Replace the line that standard error shows now."""
    _print_safely(sys.stderr, f"\r\x1b[2K{printable(line)}", end="")


def abandon_result() -> None:
    """Redirect standard output to nowhere, so that the interpreter's last flush cannot fail."""
    with suppress(OSError, ValueError, AttributeError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, sys.stdout.fileno())
        os.close(nowhere)


@contextmanager
def diverting_output(target: TextIO) -> Iterator[TextIO]:
    """Send all that is printed to `target`, also by C libraries and child processes. Yields a stream to the real standard output."""
    real = sys.stdout
    with ExitStack() as stack:
        with suppress(UnsupportedOperation):  # A caller of `main` has replaced a stream.
            number, other = real.fileno(), target.fileno()
            real.flush()
            kept = os.dup(number)
            stack.callback(os.close, kept)
            stack.callback(os.dup2, kept, number)
            stack.callback(real.flush)
            os.dup2(other, number)
            real = unbuffered(kept, real)
        stack.enter_context(redirect_stdout(target))
        yield real


def _print_safely(stream: TextIO | None, line: str, end: str = "\n") -> None:
    if stream is not None:
        with suppress(OSError, ValueError):
            print(line, file=stream, end=end, flush=True)


@contextmanager
def progress(what: str, detail: Callable[[], str] | None = None) -> Iterator[None]:
    """Show on a terminal what is being done, and for how long, until the block ends.

    `detail` says how far it is; it is called about four times a second, on another thread.
    """
    if not is_terminal(sys.stderr):
        yield
        return
    over = threading.Event()
    watcher = threading.Thread(target=_tell, args=(what, detail, over), daemon=True)
    watcher.start()
    try:
        yield
    finally:
        over.set()
        watcher.join()


def _tell(what: str, detail: Callable[[], str] | None, over: threading.Event) -> None:
    began = time.monotonic()
    told = False
    wait = _PATIENCE
    while not over.wait(wait):
        told, wait = True, _TICK
        far = f", {detail()}" if detail is not None else ""
        show_progress(f"{what}{far} ... {duration(float(int(time.monotonic() - began)))}")
    if told:
        show_progress("")
