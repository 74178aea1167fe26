"""A checksum by which the monitor tells whether two pools have the same code for a task.

Two processes with the same source must never differ. So unlike a fingerprint, the checksum does not follow the
objects in variables, which may depend on settings or on what the process has done so far.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Any, Final
from zlib import crc32

from dura.app.declaring.fingerprints import enclosed, names_in, through_modules, with_nested
from dura.app.declaring.lazy_imports import are_all_lazy, eager_values

_PYTHON: Final = f"{sys.implementation.name}-{sys.hexversion:x}-{sys.flags.optimize}"
"""Identifies the Python compiler. Another compiler makes different bytecode from the same source."""


def code_checksum(function: Callable[..., Any]) -> dict[str, str]:
    """Return the checksum of a function and of the application's functions and classes that it names.

    The result maps the compiler's name to the checksum, since checksums of different compilers cannot be
    compared.
    """
    checksums = {checksum for checksum, _ in _own_code(function)}
    compiler = f"{_PYTHON}-lazy" if are_all_lazy() else _PYTHON
    return {compiler: f"{crc32(ascii(sorted(checksums)).encode()):08x}"}


def may_name(function: Callable[..., Any], *names: str) -> bool:
    """Whether a function, or a function of the application that it names, uses one of these names. True if in doubt."""
    found = [used for _, used in _own_code(function)]
    return not found or any(not used.isdisjoint(names) for used in found)


def _own_code(function: Callable[..., Any]) -> Iterator[tuple[int, frozenset[str]]]:
    """Yield the result of `compiled` for a function, and for each of the application's functions that it names."""
    package = _package(inspect.unwrap(function))
    seen, left = {id(function)}, [function]
    while left:
        value = left.pop()
        reached = _parts(value)
        if type(value) is FunctionType and _is_own(value, package):
            checksum, names = compiled(value.__code__)
            yield checksum, names
            reached += through_modules(eager_values(value.__globals__, names), names)
        for each in reached:
            if id(each) not in seen:
                seen.add(id(each))
                left.append(each)


def _package(function: Callable[..., Any]) -> str:
    """Return the top package of a function, which is the same whether its module is imported or run with `-m`."""
    names = getattr(function, "__globals__", {})
    return str(getattr(names.get("__spec__"), "name", names.get("__name__"))).partition(".")[0]


def _is_own(function: FunctionType, package: str) -> bool:
    """Return whether a function is part of the application, which may itself be an installed package."""
    from dura.app.declaring.own_code import is_library  # Imported here because it is slow to load.

    file = function.__code__.co_filename
    # Generated code, such as the `__hash__` that attrs writes, may differ from process to process.
    return not file.startswith("<") and (not is_library(file) or _package(function) == package != "dura")


def _parts(value: Any) -> list[Any]:
    """Return the bases and methods of a class, or what a decorator wraps. No code of the application runs."""
    kind = type(value)
    if kind in (classmethod, staticmethod):
        return [value.__func__]
    if kind is property:
        return [value.fget]
    if issubclass(kind, type):
        methods = (FunctionType, classmethod, staticmethod, property)
        return [*value.__bases__, *(each for each in list(vars(value).values()) if type(each) in methods)]
    if kind is FunctionType:
        return enclosed(value)
    return [inspect.getattr_static(value, "__wrapped__", None)] if callable(value) else []


@lru_cache(maxsize=4096)
def compiled(code: CodeType) -> tuple[int, frozenset[str]]:
    """Return a checksum of the code's instructions and constants, and the names that the code uses.

    The file name and the line numbers do not affect the checksum.
    """
    parts = [(each.co_code, each.co_names, _constant(each.co_consts)) for each in with_nested(code)]
    return crc32(ascii(parts).encode()), names_in(code)


def _constant(value: Any) -> str:
    """Return a constant as text. The text depends neither on the order of a set nor on a memory address."""
    if isinstance(value, tuple):
        return f"({','.join(map(_constant, value))})"
    if isinstance(value, frozenset):
        return f"{{{','.join(sorted(map(_constant, value)))}}}"
    if isinstance(value, int):
        return hex(value)  # Python limits the length of decimal numbers.
    return "" if isinstance(value, CodeType) else ascii(value)
