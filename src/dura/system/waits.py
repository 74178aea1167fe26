"""Waits that Ctrl-C can interrupt.

On Windows, no signal wakes a thread that waits for a lock. Elsewhere, one that comes just before the thread sleeps does not. Python
handles the signal once the main thread is awake, so that thread waits in slices.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from concurrent.futures import Future

_SLICE_SECONDS: Final = 0.25

_LONGEST_SECONDS: Final = 86_400.0
"""The slice of other threads. Windows refuses to wait for more than 49 days."""


def slices(seconds: float | None) -> Iterator[float]:
    """Divide a wait into one or more timeouts for the calling thread. None is a wait without an end."""
    longest = _SLICE_SECONDS if threading.current_thread() is threading.main_thread() else _LONGEST_SECONDS
    left = math.inf if seconds is None else seconds
    while left > longest:
        yield longest
        left -= longest
    yield left


def is_done(ended: Future[None], seconds: float | None) -> bool:
    """Wait for a future, and raise its exception if it has one, which may be a TimeoutError."""
    done = threading.Event()
    ended.add_done_callback(lambda _: done.set())
    if not (ended.done() or any(map(done.wait, slices(seconds)))):
        return False
    ended.result()
    return True
