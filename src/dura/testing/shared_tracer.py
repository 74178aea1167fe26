"""Traces executed lines for `check_replay` without hiding them from coverage.py or a debugger.

A thread has only one `sys.settrace` function, so events must be forwarded to the previous one.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any


class SharedTracer:
    """A context manager that traces the calling thread, and forwards all events to its previous trace function.

    Args:
        follows: Called for each new frame; returns whether to report the frame's lines.
        note_line: Called with the frame for each line that such a frame executes.
    """

    def __init__(self, follows: Callable[[FrameType], bool], note_line: Callable[[FrameType], None]) -> None:
        self._follows, self._note_line = follows, note_line
        self._own = self._begin
        """Our trace function. The bound method is stored once, so that it can be compared with `is`."""
        self._other: Any = None

    def __enter__(self) -> None:
        self._other = sys.gettrace()
        sys.settrace(self._own)

    def __exit__(self, *_: object) -> None:
        if sys.gettrace() is self._own:  # Otherwise keep the debugger that `breakpoint()` installed.
            sys.settrace(self._other)

    def _begin(self, frame: FrameType, event: str, argument: Any) -> Any:
        other = self._pass_on(self._other, frame, event, argument)
        if not self._follows(frame):
            return other
        frame.f_trace_lines = True
        return partial(self._continue, other)

    def _continue(self, other: Any, frame: FrameType, event: str, argument: Any) -> Any:
        if event == "line":
            self._note_line(frame)
        return partial(self._continue, self._pass_on(other, frame, event, argument) or other)

    def _pass_on(self, other: Any, frame: FrameType, event: str, argument: Any) -> Any:
        if other is None or self._other is None:
            return None
        is_installed = sys.gettrace() is self._own
        try:
            return other(frame, event, argument)
        finally:
            # coverage.py installs itself again at each call, and a debugger removes itself when it continues.
            if is_installed and (installed := sys.gettrace()) is not self._own:
                self._other = installed
                sys.settrace(self._own)
