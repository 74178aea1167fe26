"""Reads stack frames, also those of other threads, avoiding garbage collector bugs in Python 3.11."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from operator import call
from traceback import walk_tb
from types import FrameType
from typing import Any, TypeVar, cast

R = TypeVar("R")


def current_frame(thread: int) -> FrameType | None:
    """Return the innermost frame of a thread, or None if the thread has ended."""
    # Do not keep the dict in a variable, which would keep all frames alive in a reference cycle.
    return _uncollected(sys._current_frames).get(thread)  # noqa: SLF001 - a documented function


def caller_of(frame: FrameType) -> FrameType | None:
    """Return `f_back` of a frame of another thread."""
    return cast("FrameType | None", _uncollected(partial(getattr, frame, "f_back")))


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler has raised an exception.

    A handler in the traceback is recognised by having its caller's frame as an argument, perhaps within `*args`.
    """
    return any(
        argument is interrupted
        for (interrupted, _), (frame, _) in pairwise(walk_tb(error.__traceback__))
        for value in frame.f_locals.values()
        for argument in (value if type(value) is tuple else (value,))
    )


def _uncollected(read: Callable[[], R]) -> R:
    """Call a built-in function that creates frame objects, with garbage collection disabled on Python 3.11.

    There, a collection during the call deadlocks if it frees a `threading.local`, and a finalizer can let the
    other thread leave the frame.
    """
    if sys.version_info >= (3, 12) or not gc.isenabled():
        return read()
    calls: list[Callable[[], Any]] = [gc.disable, read, gc.enable]
    try:
        # `map` lets no other thread run between the calls.
        return cast("R", list(map(call, calls))[1])
    except BaseException:
        gc.enable()
        raise
