"""What to do about a value that is refused. Advice names only what leads to a working program."""

from __future__ import annotations

import dataclasses
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from math import isfinite
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from dura.stored_json.natives import native, native_type
from dura.values.registry import registered

_BUILT_IN: Final = frozenset({tuple, set, frozenset, bytes, date, datetime, time, timedelta, Decimal, UUID})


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
