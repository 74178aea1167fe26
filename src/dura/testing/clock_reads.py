"""Detects, for `check_replay`, where the application reads the current time, directly or through a library.

Libraries also read the clock for purposes that never affect the task, such as the timestamp of a log record.
So a read inside a library counts only if the application called a function whose name says that it returns
the time.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import date
from dis import opname
from types import FrameType
from typing import Any, Final

from dura.base.system.interpreter import is_known_python

_MAX_ARGUMENTS: Final = {
    "time": 0, "time_ns": 0, "localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1,
}  # fmt: skip
"""The functions of `time` that read the wall clock, each with the most arguments with which it does so.

With one more argument, such a function converts the time that it is given.
"""

_OF_DATES: Final = ("now", "utcnow", "today")

_OF_LIBRARIES: Final = frozenset(
    {*_OF_DATES, "localdate", "localtime", *(f"fake_{name}" for name in _MAX_ARGUMENTS)}
)
"""Names of the functions that return the current time in Django, Arrow, Pendulum and freezegun."""


def reader_of_clock(
    frame: FrameType, event: str, called: Any, is_own: Callable[[str], bool]
) -> FrameType | None:
    """Return the application's frame if this `sys.setprofile` event shows it reading the clock, else None."""
    if not (_is_clock(called, frame) if event == "c_call" else event == "call" and _is_frozen_clock(frame)):
        return None
    stack = [frame]
    while (caller := stack[-1].f_back) is not None:
        stack.append(caller)
    if any(each.f_globals.get("__name__") == "logging" for each in stack):
        return None  # Ignore reads during logging, even in the application's own formatter.
    for inner, each in zip([None, *stack], stack, strict=False):
        if is_own(each.f_code.co_filename):
            is_asked = inner is None or inner.f_code.co_name in _OF_LIBRARIES
            return each if is_asked else None
    return None


def _is_clock(called: Any, frame: FrameType) -> bool:
    owner = getattr(called, "__self__", None)
    if isinstance(owner, type) and issubclass(owner, date):
        return called.__name__ in _OF_DATES
    if owner is not time or (most := _MAX_ARGUMENTS.get(called.__name__)) is None:
        return False
    return called.__name__ in ("time", "time_ns") or _arguments(frame) in range(most + 1)


def _is_frozen_clock(frame: FrameType) -> bool:
    return frame.f_code.co_name == "get_current_time" and frame.f_globals.get("__name__") == "freezegun.api"


def _arguments(frame: FrameType) -> int | None:
    """Return the number of arguments of the call that the frame is making, or None if that is unknown.

    The number is read from the bytecode, because a profiler is not given the arguments.
    """
    if not is_known_python():
        return None
    instruction, argument = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
    return argument if opname[instruction] == "CALL" else None
