"""The checksum that is stored with a step's outcome, by which a later run tells whether the code has changed.

It covers the application's code that the task's function reaches, and the constants that spell a part of the
step's name. Other values do not count, since a setting or a host's name may differ between equal workers.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import EnumType
from functools import lru_cache, partial
from inspect import getattr_static
from types import FunctionType, ModuleType
from typing import Any, Final
from zlib import crc32

from dura.app.declaring.code_checksum import compiled
from dura.app.declaring.fingerprints import closure_of, through_modules
from dura.app.declaring.lazy_imports import eager_values
from dura.app.declaring.steps import Step

_FIELD: Final = re.compile(r"\{[^{}]*\}|%(?:\(\w+\))?[\d.]*[a-z]")
"""A field of a format string, which a step's name has replaced by a value."""

_MAX_ITEMS: Final = 200
_MAX_DEPTH: Final = 3
"""Bounds for a constant collection. A larger one is data, and would slow down every step."""


class StepChecksums:
    """Computes the checksums of one task's steps. `reached` is what `reached_by` returns for its function."""

    def __init__(self, reached: Sequence[Any]) -> None:
        functions = [each for each in reached if type(each) is FunctionType]
        codes = [compiled(each.__code__) for each in functions]
        self._code = crc32(ascii(sorted({checksum for checksum, _ in codes})).encode())
        names = {name for _, used in codes for name in used if not name.startswith("__")}
        self._modules: list[dict[str, Any]] = []
        self._names: list[str] = []
        """The globals that hold a string. They are read for each step, since a test may assign them."""
        self._texts = [text for each in reached for text in _texts_of_code(each, names)]
        for module in _modules_of(functions, names):
            for name in names.intersection(module.copy()):
                for value in eager_values(module, [name]):
                    if type(value) is str:
                        self._modules.append(module)
                        self._names.append(name)
                    else:
                        self._texts += _texts_in(value, is_constant=name.isupper())
        self._known: tuple[list[Any] | None, Callable[[str], str]] = None, str
        """The values that those globals had last, and what computes a step's checksum for these values."""

    def of(self, step: str) -> str:
        """Return the checksum for the step with this name."""
        values, (known, checksum) = list(map(dict.get, self._modules, self._names)), self._known
        if values != known:
            texts = [*self._texts, *(each for each in values if type(each) is str)]
            parts = sorted(part for text in texts for part in _FIELD.split(text) if part)
            checksum = lru_cache(partial(_checksum, self._code, parts))
            self._known = values, checksum
        return checksum(step)


def _checksum(code: int, parts: Sequence[str], step: str) -> str:
    spelled = "\0".join(filter(step.__contains__, parts))
    return f"{crc32(spelled.encode(errors='replace'), code):08x}"


def _modules_of(functions: Sequence[FunctionType], names: set[str]) -> Iterator[dict[str, Any]]:
    """Yield the globals of the functions, and those of the modules that they name, each once."""
    own = {id(each.__globals__): each.__globals__ for each in functions}
    values = [value for each in own.values() for value in eager_values(each, names.intersection(each.copy()))]
    named = (vars(each) for each in through_modules(values, names) if type(each) is ModuleType)
    yield from (own | {id(each): each for each in named}).values()


def _texts_of_code(value: Any, names: set[str]) -> Iterator[str]:
    """Yield the strings in a function's defaults and closure, in the attributes of a class, or a task's name."""
    if type(value) is FunctionType:
        for each in (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values(), *closure_of(value)):
            yield from _texts_in(each, is_constant=False)
    elif issubclass(type(value), EnumType):
        for name, member in value.__members__.items():
            yield from (name, *_texts_in(member._value_, is_constant=True))
    elif issubclass(type(value), type):
        attributes = vars(value).copy()
        for name in names.intersection(attributes):
            yield from _texts_in(attributes[name], is_constant=name.isupper())
    elif callable(value) and (definition := getattr_static(value, "definition", None)) is not None:
        yield from _texts_in(getattr_static(definition, "name", None), is_constant=False)


def _texts_in(value: Any, *, is_constant: bool, depth: int = 0) -> Iterator[str]:
    """Yield the strings in a value. A mutable one counts only if it has a constant's name, which is in capitals."""
    kind, items = type(value), None  # `isinstance` would evaluate an application's lazy proxy.
    if kind is str:
        yield value
    elif kind is Step:
        yield value.name
    elif issubclass(kind, tuple | frozenset) or (is_constant and kind in (list, set)):
        items = list(value)
    elif is_constant and issubclass(kind, Mapping) and kind.__module__ == "builtins":
        items = [each for pair in value.copy().items() for each in pair]
    if items is not None and len(items) <= _MAX_ITEMS and depth < _MAX_DEPTH:
        for each in items:
            yield from _texts_in(each, is_constant=is_constant, depth=depth + 1)
