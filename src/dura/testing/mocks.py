"""For the sandbox: lets a mock stand for a step's function, and for a result that nobody reads."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from functools import partial, wraps
from inspect import getattr_static
from types import MethodType
from typing import Any

from dura.app.base_context import BaseContext
from dura.app.declaring.steps import NO_RESULT, NO_TYPE, StepCall
from dura.errors import InvalidValue, NotStorable
from dura.values import Codec, as_json, codec_of


class MockResults:
    """Keeps what mocks have returned, because a mock has no annotation by which a stored result could be read."""

    def __init__(self) -> None:
        self._results: dict[tuple[str, str], list[Any]] = {}
        """By the task's id and the step's name. Each list has the result, once the mock has returned it."""

    def replacements(self) -> Iterator[tuple[type, str, Callable[..., Any]]]:
        """Yield each class, with the name of a method and its wrapper."""
        yield BaseContext, "_read_step", self._keeping_results(BaseContext._read_step)  # noqa: SLF001
        yield Codec, "dump", _storing_mocks_as_none(Codec.dump)

    def _keeping_results(self, read_step: Callable[..., StepCall]) -> Callable[..., StepCall]:
        @wraps(read_step)
        def call(context: Any, *args: Any, **kwargs: Any) -> StepCall:
            step = read_step(context, *args, **kwargs)
            has_type = step.codec is NO_RESULT or (step.options and step.options.returns is not NO_TYPE)
            if not has_type and _is_mock(step.fn):
                step.codec = _Kept(self._results.setdefault((context.task_id, step.first_name), []))
            return step

        return call


class _Kept(Codec):
    """Stores a result as people would read it, and gives the step's caller the original."""

    __slots__ = ("_kept",)

    def __init__(self, kept: list[Any]) -> None:
        plain = codec_of(Any)
        super().__init__(plain.wanted, plain.kinds, plain.convert, plain.restore)
        self._kept = kept

    def dump(self, value: Any, where: str = "", what: str = "result") -> Any:
        self._kept.clear()
        with suppress(InvalidValue):
            stored = None if _is_mock(value) else as_json(value)
            self._kept.append(_copy(value))
            return stored
        return super().dump(value, where, what)  # It raises the usual error.

    def load(self, stored: Any, where: str = "", what: str = "result") -> Any:
        return _copy(self._kept[0]) if self._kept else super().load(stored, where, what)


def _storing_mocks_as_none(dump: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(dump)
    def call(codec: Codec, value: Any, where: str = "", what: str = "result") -> Any:
        try:
            return dump(codec, value, where, what)
        except NotStorable:
            if what != "result" or not _is_mock(value):
                raise
        with suppress(NotStorable):
            return dump(codec, None)
        raise NotStorable(
            f"{where and where + ': '}result must be {codec.wanted}, not a mock. Give the mock that has "
            "returned it a return_value."
        )

    return call


def _copy(value: Any) -> Any:
    """Return a copy, so that a replay does not see what the function has changed. A mock keeps its identity."""
    return value if _is_mock(value) else deepcopy(value)


def _is_mock(value: Any) -> bool:
    """Return whether a value is a mock, a function made by `autospec`, or a partial or a method of either."""
    if type(value) is partial:
        return _is_mock(value.func)
    if type(value) is MethodType:
        return _is_mock(value.__func__)
    return getattr_static(value, "assert_called_once_with", None) is not None
