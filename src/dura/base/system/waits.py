"""Waits that Ctrl-C can interrupt.

On Windows, a signal never wakes a thread that waits for a lock. On other systems, a signal that arrives just
before the thread sleeps does not wake it. Python runs signal handlers only when the main thread is awake, so
that thread splits a long wait into short timeouts, called slices.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from concurrent.futures import Future

_SLICE_SECONDS: Final = 0.25

_MAX_WAIT_SECONDS: Final = 86_400.0
"""Maximum seconds of one wait in threads other than the main thread. Windows rejects more than 49 days."""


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
