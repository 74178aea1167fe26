"""Raises KeyboardInterrupt at a chosen point of a call on the main thread, only where CPython would deliver a signal."""

import dis
import gc
import signal
import sys
from _thread import interrupt_main
from collections.abc import Callable
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, Final

_CHECKS: Final = (
    "CALL",
    "JUMP_BACKWARD",
    "FOR_ITER",
    "WITH_EXCEPT_START",
)
"""Instructions in or after which the interpreter runs the handlers of signals that have come."""

_offsets: dict[CodeType, frozenset[int]] = {}


def _checks(code: CodeType) -> frozenset[int]:
    """Return where signals arrive. The call of `__enter__`, which follows `LOAD_SPECIAL`, does not check for them."""
    found = _offsets.get(code)
    if found is None:
        found = _offsets[code] = frozenset(
            instruction.offset
            for before, instruction in pairwise(dis.get_instructions(code))
            if instruction.opname.startswith(_CHECKS) and before.opname != "LOAD_SPECIAL"
        )
    return found


class Interrupted:
    """A call that was interrupted by SIGINT before chosen ones of the instructions that check for signals.

    A trace function that raised KeyboardInterrupt itself would do so where no signal can arrive. And it would miss where one
    can, though the source code does not show it: the compiler leaves some jumps out of the `with` block that they are in.
    """

    def __init__(
        self, call: Callable[[], Any], *points: int, error: type[BaseException] = KeyboardInterrupt
    ) -> None:
        """Make the call.

        Args:
            call: What is interrupted.
            points: Before which of those instructions: from 1, each next one counted from the interrupt before.
            error: What the signal's handler raises.
        """
        self.result: Any = None
        """What the call returned, if it did."""
        self.error: BaseException | None = None
        """What it raised."""
        self.where = "interrupted at"
        """For the message of a failed test."""
        self.points_left = [*points]
        """Those that the call did not come to."""
        self._raised = error
        # Python only reports what is raised in functions that the garbage collector calls, for the objects of any test.
        collects = gc.isenabled()
        gc.disable()
        before = signal.signal(signal.SIGINT, self._handle)
        try:
            sys.settrace(self._trace)
            try:
                self.result = call()
            finally:
                sys.settrace(None)
        except BaseException as raised:  # noqa: BLE001 - looked at by the test
            self.error = raised
        finally:
            signal.signal(signal.SIGINT, before)
            if collects:
                gc.enable()

    def _trace(self, frame: FrameType, event: str, argument: object) -> Callable[..., Any] | None:
        if event == "call":
            self._watch(frame)
        elif event == "opcode" and frame.f_lasti in _checks(frame.f_code):
            self.points_left[0] -= 1
            if self.points_left[0] == 0:
                self.where += f" {frame.f_code.co_qualname}:{frame.f_lineno}"
                # Or the signal would arrive in the next call of this function.
                sys.settrace(None)
                frame.f_trace = None
                # It must not arrive in this one either: what follows is no instruction that checks for signals.
                [*map(interrupt_main, (signal.SIGINT,))]
                return None
        return self._trace

    def _watch(self, frame: FrameType) -> None:
        frame.f_trace = self._trace
        frame.f_trace_opcodes = True
        frame.f_trace_lines = False

    def _handle(self, number: int, frame: FrameType | None) -> None:
        del self.points_left[0]
        if self.points_left:
            while frame is not None and frame.f_code is not Interrupted.__init__.__code__:
                self._watch(frame)
                frame = frame.f_back
            sys.settrace(self._trace)
        raise self._raised
