"""Short descriptions of a type and of a function, by which another process can tell whether it has the same code."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import CodeType, FunctionType, ModuleType, UnionType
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


def _used(function: Any, seen: set[Any]) -> Iterator[str]:
    # `isinstance` would evaluate a lazy object of the application.
    if type(function) is not FunctionType or function in seen:
        return
    seen.add(function)
    codes = list(_with_nested(function.__code__))
    names = {name for code in codes for name in code.co_names}
    yield from names
    yield from (repr(each) for code in codes for each in code.co_consts if type(each) in (str, int, tuple))
    values = [function.__globals__.get(name) for name in names]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It is empty.
            values.append(cell.cell_contents)
    values += [vars(each).get(name) for each in values if type(each) is ModuleType for name in names]
    for value in values:
        if type(value) is FunctionType and _package(value) == _package(function):
            yield from _used(value, seen)
        elif type(value) is UnionType or type(value).__module__ == "typing":
            with suppress(InvalidValue):  # No message has this type.
                yield repr(sorted(members_of(value)))


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _with_nested(each)


def _package(function: FunctionType) -> str:
    return str(function.__module__).partition(".")[0]
