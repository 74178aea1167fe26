"""Short descriptions of a type and of a function, by which processes tell whether they have the same code.

Stores hold these values, so their formulas must not change. `code_checksum.py` also uses the helpers here
that walk over a function's code.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from zlib import crc32

from dura.errors import InvalidValue
from dura.values import codec_of


def members_of(kind: Any) -> set[str]:
    """The names of the alternatives of a union or a `Literal`. Any other type is its own only member."""
    origin, parts = get_origin(kind), get_args(kind)
    if origin is Literal:
        return set(map(repr, parts))
    if origin is Annotated:
        return members_of(parts[0])
    if origin in (Union, UnionType):
        return {member for part in parts for member in members_of(part)}
    if hasattr(type(kind), "__value__"):  # type Command = Renew | Cancel
        with suppress(NameError):
            return members_of(kind.__value__)
    return {codec_of(kind).wanted}


def checksum_of(function: Callable[..., Any]) -> int:
    """A checksum of the names, texts and unions that a function uses, itself or through other functions of its package."""
    return crc32(ascii(sorted(set(_used(inspect.unwrap(function), set())))).encode())


def fingerprint_of(function: Callable[..., Any], known: dict[int, Any]) -> str:
    """A checksum of the application's code that a function reaches through its globals and closures. Values of variables do not count.

    Unlike `checksum_of`, whose formula released stores rely on, it follows classes and other packages, and notices moved calls.
    `known` is a cache for calls that follow each other at once.
    """
    from dura.app.declaring.own_code import is_library  # Takes long to load.

    package = str(getattr(function, "__module__", "")).partition(".")[0]
    checksums, seen, left = set(), {id(function)}, [function]
    while left:
        value = left.pop()
        # The application may be an installed package itself.
        if (
            type(value) is FunctionType
            and is_library(value.__code__.co_filename)
            and _package(value) != package
        ):
            reached = enclosed(value)  # A library's decorator leads back to the application.
        else:
            if id(value) not in known:
                known[id(value)] = (value, _checksum(value), _reached_from(value))
            _, checksum, reached = known[id(value)]
            checksums.add(checksum)
        left += [each for each in reached if id(each) not in seen]
        seen.update(map(id, reached))
    return f"{crc32(ascii(sorted(checksums - {0})).encode()):08x}"


def with_nested(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and those of the functions and classes that it defines."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from with_nested(each)


def names_in(code: CodeType) -> frozenset[str]:
    """Return the names of the globals and attributes that code uses, including its nested code."""
    return frozenset(name for each in with_nested(code) for name in each.co_names)


def enclosed(function: FunctionType) -> list[Any]:
    """Return what a function wraps, and the values of its closure."""
    return [vars(function).get("__wrapped__"), *_closure(function)]


def through_modules(values: Iterable[Any], names: Collection[str]) -> list[Any]:
    """Return the values, plus the attributes with these names of every module among the values.

    Nested modules are searched too, so that `package.module.function` is found.
    """
    from dura.app.declaring.lazy_imports import eager_values  # A spawn does not need it.

    found, modules = list(values), set()
    for each in found:  # The list grows.
        if type(each) is ModuleType and each not in modules:
            modules.add(each)
            found += eager_values(vars(each), names)
    return found


def _checksum(value: Any) -> int:
    """That of a function's instructions, without its file and its lines; 0 for any other value."""
    if type(value) is not FunctionType:
        return 0
    parts = [
        (code.co_code, code.co_names, [each for each in code.co_consts if type(each) is str])
        for code in with_nested(value.__code__)
    ]
    return crc32(ascii(parts).encode())


def _reached_from(value: Any) -> list[Any]:
    """The values through which a call of this one may get to more code. No code of the application runs for that."""
    from dura.app.declaring.lazy_imports import eager_values  # A spawn does not need it.

    kind = type(value)
    if kind is FunctionType:
        names = names_in(value.__code__)
        found = through_modules([*eager_values(value.__globals__, names), *enclosed(value)], names)
        return [each for each in found if each is not None and type(each) is not ModuleType]
    if kind in (MethodType, classmethod, staticmethod):
        return [value.__func__, getattr(value, "__self__", None)]
    if kind is partial:
        return [value.func]
    if issubclass(kind, type):
        methods = (FunctionType, classmethod, staticmethod)
        return [*value.__bases__, *(each for each in list(vars(value).values()) if type(each) in methods)]
    return [kind, inspect.getattr_static(value, "__wrapped__", None)]


def _used(function: Any, seen: set[Any]) -> Iterator[str]:
    # `isinstance` would evaluate a lazy object of the application.
    if type(function) is not FunctionType or function in seen:
        return
    seen.add(function)
    codes, names = with_nested(function.__code__), names_in(function.__code__)
    yield from names
    yield from (repr(each) for code in codes for each in code.co_consts if type(each) in (str, int, tuple))
    values = [*map(function.__globals__.get, names), *_closure(function)]
    values += [vars(each).get(name) for each in values if type(each) is ModuleType for name in names]
    for value in values:
        if type(value) is FunctionType and _package(value) == _package(function):
            yield from _used(value, seen)
        elif type(value) is UnionType or type(value).__module__ == "typing":
            with suppress(InvalidValue):  # No message has this type.
                yield repr(sorted(members_of(value)))


def _closure(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The cell is empty.
            yield cell.cell_contents


def _package(function: FunctionType) -> str:
    return str(function.__module__).partition(".")[0]
