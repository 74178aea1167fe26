"""Detects a missing `await` on an async call of dura, such as a bare `mail.aspawn(...)` or `if ctx.ask(...):`.

Python only warns about a coroutine that is never awaited, and too late to stop the next line. So this module
reads the caller's bytecode, once per function, and finds the calls whose result is "wasted": discarded, or
only tested.

A coroutine that is passed on, closed, or assigned to a variable that is never read is not reported. Nothing
is reported on an unknown Python version, whose instructions may have other meanings.
"""

import dis
import inspect
import sys
from collections.abc import Callable, Iterator
from functools import partial, wraps
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, cast
from weakref import ref

from dura.app.definitions.store_override import context_of_run
lazy from dura.base.system.cpython_internals import is_known_python

_TESTS: Final = ("_IF_FALSE", "_IF_TRUE", "TO_BOOL", "UNARY_NOT")
"""The suffixes of the instructions that test a value's truth.

Tests for `is None` are left out, because the coroutine may still be awaited after such a test.
"""

_READ_VARIABLES: Final = frozenset({"locals", "vars", "eval", "exec", "f_locals"})
"""Names through which code can read a local variable without a bytecode instruction that names the variable."""

_wasted: dict[int, tuple[dict[int, set[Any]], ref[CodeType]]] = {}
"""A cache of `_wasted_calls`, keyed by the code object's `id()` because hashing code is slow.

The weak reference removes an entry when its code object is collected.
"""


class _Instruction(NamedTuple):
    name: str
    argument: Any
    offset: int
    start: tuple[int | None, int | None] | None
    """The line and column at which the instruction's expression begins, or None if Python has not recorded them."""


def needs_await[M: Callable[..., Any]](method: M) -> M:
    """Decorate an async method so that a task which calls it without `await` fails."""
    name = method.__name__

    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        frame: FrameType = sys._getframe(1)  # noqa: SLF001 - `inspect.currentframe` would cost one more call
        code = frame.f_code
        if (key := id(code)) not in _wasted:
            _wasted[key] = _wasted_calls(code), ref(code, partial(_wasted.pop, key))
        if (calls := _wasted[key][0]) and name in calls.get(frame.f_lasti, ()):
            context = self if hasattr(self, "_not_awaited") else context_of_run.get()
            if context is not None:
                context._not_awaited(self, name, frame)  # noqa: SLF001 - a context has no public names but its calls
        return method(self, *args, **kwargs)

    return cast("M", inspect.markcoroutinefunction(wraps(method)(call)))


def _wasted_calls(code: CodeType) -> dict[int, set[Any]]:
    """Find the calls in `code` whose result is discarded or only tested.

    The result maps each bytecode offset that `f_lasti` can have during such a call to the attribute names in
    the called expression. The names distinguish a direct call of a method from a call of C code that calls
    the method, as in `calls.extend(map(ctx.sleep, ...))`.
    """
    if not is_known_python():
        return {}
    instructions = list(_instructions(code))
    names: dict[object, set[Any]] = {}
    only_tested: dict[str, bool] = {}
    for index, each in enumerate(instructions):
        if each.name == "LOAD_ATTR" and each.start is not None:
            names.setdefault(each.start, set()).add(each.argument)
        elif each.name.startswith("LOAD_FAST"):
            is_tested = _is_test(instructions[index + 1 : index + 4])
            only_tested[each.argument] = is_tested and only_tested.get(each.argument, True)
    if not _READ_VARIABLES.isdisjoint(code.co_names):
        only_tested.clear()
    wasted: dict[int, set[Any]] = {}
    for index, each in enumerate(instructions):
        if each.name in ("CALL", "CALL_KW", "CALL_FUNCTION_EX") and each.start in names:
            after = instructions[index + 1]
            is_kept_for_test = after.name == "STORE_FAST" and only_tested.get(after.argument)
            if after.name == "POP_TOP" or is_kept_for_test or _is_test(instructions[index + 1 : index + 4]):
                wasted |= dict.fromkeys(range(each.offset, after.offset), names[each.start])
    return wasted


def _is_test(following: list[_Instruction]) -> bool:
    """Whether the next three instructions use up a coroutine, by testing its truth or comparing it with a constant.

    A coroutine is always true. So `coroutine and x` drops it, while `coroutine or x` keeps it.
    """
    match [each.name for each in following]:
        case ["COPY", "TO_BOOL", jump] | ["COPY", jump, *_]:
            return jump.endswith("_IF_FALSE")
        case ["LOAD_CONST" | "LOAD_COMMON_CONSTANT", "IS_OP", *_]:
            return type(following[0].argument) is bool
        case ["LOAD_CONST" | "LOAD_COMMON_CONSTANT" | "LOAD_SMALL_INT", operation, *_]:
            return operation in ("COMPARE_OP", "CONTAINS_OP")
        case _:
            return following[0].name.endswith(_TESTS)


def _instructions(code: CodeType) -> Iterator[_Instruction]:
    for each in dis.get_instructions(code):
        at, name = each.positions, each.opname
        start = None if at is None or at.col_offset is None else (at.lineno, at.col_offset)
        if name.count("_FAST") == 2:  # Such as STORE_FAST_LOAD_FAST, which is two instructions in one.
            for part, variable in zip((name.split("_")[0], name.split("FAST")[1]), each.argval, strict=True):
                yield _Instruction(
                    "STORE_FAST" if "STORE" in part else "LOAD_FAST", variable, each.offset, start
                )
        elif name != "EXTENDED_ARG":
            yield _Instruction(name, each.argval, each.offset, start)
