"""Waits that Ctrl-C can interrupt."""

from __future__ import annotations

import math
import sys
import time
from concurrent.futures import Future, wait
from typing import Any, Final

_SLICE_SECONDS: Final = 0.2


def exception_of(future: Future[Any], seconds: float | None) -> BaseException | None:
    """Do what `future.exception(seconds)` does. On Windows, that would ignore Ctrl-C, and refuse more than 49 days."""
    if sys.platform == "win32":
        deadline = math.inf if seconds is None else time.monotonic() + seconds
        while not future.done() and (left := deadline - time.monotonic()) > 0:
            wait([future], min(left, _SLICE_SECONDS))
        seconds = 0
    return future.exception(seconds)


def is_done(ended: Future[None], seconds: float | None) -> bool:
    """Wait for a future, and raise its exception if it has one, which may be a TimeoutError."""
    try:
        failure = exception_of(ended, seconds)
    except TimeoutError:
        return False
    if failure is not None:
        raise failure
    return True
