"""Short descriptions of a type and of a function, by which processes tell whether they have the same code.

Stores hold these values, so their formulas must not change: unchanged code would then look changed, and could
take a message that was not meant for it. `code_checksum.py` also uses the helpers here that walk over a
function's code. It cannot replace a fingerprint, because it misses a patch in code that a task reaches through
an object.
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
    """Return the names of the alternatives of a union or a `Literal`, or the single name of any other type."""
    origin, parts = get_origin(kind), get_args(kind)
    if origin is Literal:
        return set(map(repr, parts))
    if origin is Annotated:
        return members_of(parts[0])
    if origin in (Union, UnionType):
        return {member for part in parts for member in members_of(part)}
    if hasattr(type(kind), "__value__"):  # An alias, such as `type Command = Renew | Cancel`.
        with suppress(NameError):
            return members_of(kind.__value__)
    return {codec_of(kind).wanted}


def checksum_of(function: Callable[..., Any]) -> int:
    """Return a checksum of the names, constants and union types that a function uses.

    The functions of the same package that it refers to are included.
    """
    return crc32(ascii(sorted(set(_used(inspect.unwrap(function), set())))).encode())


def fingerprint_of(reached: Iterable[Any], known: dict[int, Any]) -> str:
    """Return a checksum of the code that `reached_by` has found with the cache `known`.

    The values of variables do not count. Unlike `checksum_of`, whose formula existing stores rely on, this
    follows classes and other packages, and detects reordered calls.
    """
    checksums = {known[id(value)][1] for value in reached}
    return f"{crc32(ascii(sorted(checksums - {0})).encode()):08x}"


def reached_by(function: Callable[..., Any], known: dict[int, Any]) -> list[Any]:
    """Return what a function reaches through its globals and closures, apart from the functions of libraries.

    `known` is a cache that consecutive calls may share.
    """
    from dura.app.declaring.own_code import is_library  # Imported here because it is slow to load.

    package = str(getattr(function, "__module__", "")).partition(".")[0]
    found, seen, left = [], {id(function)}, [function]
    while left:
        value = left.pop()
        # Skip library functions, except in the task's own package, which may itself be installed.
        if (
            type(value) is FunctionType
            and is_library(value.__code__.co_filename)
            and _package(value) != package
        ):
            reached = enclosed(value)  # A library's decorator may wrap application code.
        else:
            if id(value) not in known:
                known[id(value)] = (value, _checksum(value), _reached_from(value))
            reached = known[id(value)][2]
            found.append(value)
        left += [each for each in reached if id(each) not in seen]
        seen.update(map(id, reached))
    return list({id(each): each for each in found}.values())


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
    return [vars(function).get("__wrapped__"), *closure_of(function)]


def through_modules(values: Iterable[Any], names: Collection[str]) -> list[Any]:
    """Return the values, plus the attributes with these names of every module among the values.

    Nested modules are searched too, so that `package.module.function` is found.
    """
    from dura.app.declaring.lazy_imports import eager_values  # Imported here to keep spawning light.

    found, modules = list(values), set()
    for each in found:  # The loop also visits the values that it appends.
        if type(each) is ModuleType and each not in modules:
            modules.add(each)
            found += eager_values(vars(each), names)
    return found


def _checksum(value: Any) -> int:
    """Return a checksum of a function's bytecode, ignoring file and line numbers, or 0 for a non-function."""
    if type(value) is not FunctionType:
        return 0
    parts = [
        (code.co_code, code.co_names, [each for each in code.co_consts if type(each) is str])
        for code in with_nested(value.__code__)
    ]
    return crc32(ascii(parts).encode())


def _reached_from(value: Any) -> list[Any]:
    """Return the objects through which calling `value` may reach more code, without running application code."""
    from dura.app.declaring.lazy_imports import eager_values  # Imported here to keep spawning light.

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
    # Compare types directly, because `isinstance` would evaluate an application's lazy proxy.
    if type(function) is not FunctionType or function in seen:
        return
    seen.add(function)
    codes, names = with_nested(function.__code__), names_in(function.__code__)
    yield from names
    yield from (repr(each) for code in codes for each in code.co_consts if type(each) in (str, int, tuple))
    values = [*map(function.__globals__.get, names), *closure_of(function)]
    values += [vars(each).get(name) for each in values if type(each) is ModuleType for name in names]
    for value in values:
        if type(value) is FunctionType and _package(value) == _package(function):
            yield from _used(value, seen)
        elif type(value) is UnionType or type(value).__module__ == "typing":
            with suppress(InvalidValue):  # A type that dura cannot store is irrelevant to messages.
                yield repr(sorted(members_of(value)))


def closure_of(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The cell is empty.
            yield cell.cell_contents


def _package(function: FunctionType) -> str:
    return str(function.__module__).partition(".")[0]
