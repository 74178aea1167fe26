"""What to do about a value that is refused. Advice names only what leads to a working program."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from math import isfinite
from pathlib import Path, PurePath
from types import NoneType
from typing import Any, Final
from uuid import UUID

from dura.errors import raised_by_dura
from dura.stored_json.natives import native, native_type
from dura.values.registry import registered

_BUILT_IN: Final = frozenset({tuple, set, frozenset, bytes, date, datetime, time, timedelta, Decimal, UUID})

_JSON: Final = frozenset({str, int, float, bool, NoneType, list, dict})

_LONGEST_RECORD: Final = 8
"""A longer tuple is declared as a sequence, and not item by item."""


class _NoAnnotationError(Exception):
    """No annotation fits a value. The argument is the advice, if there is any."""


def type_name(cls: type) -> str:
    """Name the type of a value. numpy calls its own truth value `bool` too."""
    package = cls.__module__.partition(".")[0]
    return f"{package}.{cls.__name__}" if package in ("numpy", "pandas") else cls.__name__


def for_subclass(value: Any, base: str) -> str:
    """Return the advice for a value where the class with the name `base` is declared; empty if there is none."""
    kind = type(value)
    if special := _for_scalar(value):
        return special
    if all(base != each.__name__ for each in kind.__mro__[1:]):
        return ""
    if _can_be_declared(kind):
        return f"It would come back as {base}: convert it, or name {type_name(kind)} in the annotation."
    return f"It would come back as {base}: convert it, or {_register(kind)}."


def for_undeclared(value: Any, declare: str) -> str:
    """Return the advice for a value that is not JSON, where no type is declared. `declare` says how to declare one."""
    if special := _for_scalar(value):
        return special
    if _can_be_declared(type(native(value))):
        return declare
    return f"Convert it, or {_register(type(value))}."


def for_place(place: str, values: Collection[Any]) -> str:
    """Return advice on how to annotate `place` so that it accepts the values.

    `place` is a parameter, a result or a field.
    """
    try:
        return f"Declare {place} as `{_annotation(values)}`."
    except _NoAnnotationError as error:
        return str(error)
    except raised_by_dura(RecursionError):
        return ""


def _annotation(values: Collection[Any]) -> str:
    """Return an annotation that fits all the values."""
    by_type: dict[type, list[Any]] = {}
    for value in values:
        if _for_scalar(value):
            raise _NoAnnotationError
        by_type.setdefault(type(value if type(value) in registered else native(value)), []).append(value)
    members = [_member(kind, alike) for kind, alike in by_type.items()]
    return " | ".join(sorted(members, key="None".__eq__)) or "Any"


def _member(kind: type, values: list[Any]) -> str:
    """Return the annotation for values of one class."""
    if kind is dict:
        by_key: dict[type, list[Any]] = {}
        for value in filter(None, values):
            key, *others = {type(native(each)) for each in value}
            if others:
                raise _NoAnnotationError("All keys of a dict must be of one type: convert them first.")
            by_key.setdefault(key, []).append(value)
        pairs = [[pair for value in alike for pair in value.items()] for alike in by_key.values()]
        members = [f"dict[{', '.join(map(_annotation, zip(*each, strict=True)))}]" for each in pairs]
        return " | ".join(members) or "dict[str, Any]"
    if kind is tuple and len(set(map(len, values))) == 1 and len(values[0]) <= _LONGEST_RECORD:
        columns = list(map(_annotation, zip(*values, strict=True)))
        if len(set(columns)) > 1:
            return f"tuple[{', '.join(columns)}]"
        return f"tuple[{columns[0] if columns else 'Any'}, ...]"
    if kind in (list, tuple, set, frozenset):
        items = _annotation([item for value in values for item in value])
        return f"{kind.__name__}[{items}{', ...' if kind is tuple else ''}]"
    if kind not in _JSON and not _can_be_declared(kind):
        raise _NoAnnotationError
    return "None" if kind is NoneType else "Path" if kind is type(Path()) else kind.__name__


def _for_scalar(value: Any) -> str:
    kind = type(value)
    own = native_type(kind)
    is_missing = type_name(kind) in ("pandas.NAType", "pandas.NaTType") or (
        own is not None and value != value
    )
    if is_missing or (float in (kind, own) and not isfinite(value)):
        return "JSON has no such value: use None or text in its place, and declare that."
    if own is not None and native(value) is value:
        return f"A {own.__name__} cannot hold it exactly: round it, or store it as text."
    return ""


def _can_be_declared(cls: type) -> bool:
    return (
        cls in _BUILT_IN
        or cls in registered
        or issubclass(cls, Enum | PurePath)
        or dataclasses.is_dataclass(cls)
        or (issubclass(cls, tuple) and hasattr(cls, "_fields"))
        or hasattr(cls, "__get_pydantic_core_schema__")
    )


def _register(cls: type) -> str:
    return f"register {type_name(cls)} with dura.register_type and declare it"
