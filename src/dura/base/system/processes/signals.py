"""The signals that ask a process to stop, and waits that Ctrl-C can interrupt.

On Windows, a signal never wakes a thread that waits for a lock. On other systems, a signal that arrives just
before the thread sleeps does not wake it. Python runs signal handlers only when the main thread is awake, so
that thread splits a long wait into short timeouts, called slices.
"""

import math
import signal
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final
lazy from concurrent.futures import Future

if sys.platform == "win32":
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
    DRAIN_SIGNALS: Final = STOP_SIGNALS
    STOPPED_CODES: Final = (0xC000013A, *(128 + number for number in STOP_SIGNALS))  # STATUS_CONTROL_C_EXIT
else:
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    DRAIN_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
    """The stop signals that a pool counts as requests to drain."""
    STOPPED_CODES: Final = tuple(code for number in STOP_SIGNALS for code in (-number, 128 + number))
    """The exit codes of a program that a stop signal has ended, as Python and as a shell report them."""


_SLICE_SECONDS: Final = 0.25

_MAX_WAIT_SECONDS: Final = 86_400.0
"""Maximum seconds of one wait in threads other than the main thread. Windows rejects more than 49 days."""


def receiving_sigterm() -> AbstractContextManager[None]:
    """Return a context manager inside which other processes can trigger this process's SIGTERM handler.

    Only Windows needs one; see `win32`.
    """
    if sys.platform == "win32":
        from dura.base.system.win32 import taking_requests

        return taking_requests()
    return nullcontext()


@contextmanager
def interrupting_on_stop() -> Iterator[None]:
    """Inside the block, a stop signal that would kill the process raises `KeyboardInterrupt`, as Ctrl-C does."""
    is_main = threading.current_thread() is threading.main_thread()
    fatal = [number for number in STOP_SIGNALS if is_main and signal.getsignal(number) == signal.SIG_DFL]
    try:
        for number in fatal:
            signal.signal(number, signal.default_int_handler)
        yield
    finally:
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)


def join_interruptibly(thread: threading.Thread) -> None:
    """Wait for the end of a thread, or for Ctrl-C."""
    for seconds in slices(None):
        thread.join(seconds)
        if not thread.is_alive():
            return


def block_signals(numbers: Iterable[int]) -> set[int]:
    """Block signals for this thread and the processes that it starts, and return the previous mask.

    This does nothing on Windows.
    """
    if sys.platform == "win32":
        return set()
    return set(signal.pthread_sigmask(signal.SIG_BLOCK, numbers))


def unblock_signals(numbers: Iterable[int]) -> None:
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


def restore_mask(mask: Iterable[int]) -> None:
    """Undo `block_signals`."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def slices(seconds: float | None) -> Iterator[float]:
    """Yield timeouts that add up to `seconds` (endless if None), short enough for Ctrl-C in the main thread."""
    longest = _SLICE_SECONDS if threading.current_thread() is threading.main_thread() else _MAX_WAIT_SECONDS
    left = math.inf if seconds is None else seconds
    while left > longest:
        yield longest
        left -= longest
    yield left


def is_done(ended: Future[None], seconds: float | None) -> bool:
    """Wait up to `seconds` for a future, and return whether it is done.

    If the future failed, its exception is raised, which may be a `TimeoutError`.
    """
    done = threading.Event()
    ended.add_done_callback(lambda _: done.set())
    if not (ended.done() or any(map(done.wait, slices(seconds)))):
        return False
    ended.result()
    return True
