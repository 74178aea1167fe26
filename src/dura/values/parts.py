"""Lists the contents of non-JSON values such as dataclasses, so that they can be measured before conversion."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Collection, Iterator
from decimal import Decimal
from functools import lru_cache
from pathlib import PurePath
from typing import Any

from dura.stored_json.bounds import OutOfBoundsError
from dura.values.registry import registered


def parts_of(value: Any) -> Collection[Any] | int | None:
    """Return the values inside a non-JSON object, or the length of its text, or None if neither is known."""
    kind: Any = type(value)
    if kind in registered:
        return None
    if hasattr(kind, "__dataclass_fields__"):
        return {name: getattr(value, name, None) for name in _field_names(kind)}
    if isinstance(value, (set, frozenset, deque)):
        return value
    if isinstance(value, (bytes, bytearray)):
        return len(value)
    if isinstance(value, (Decimal, PurePath)):
        return len(str(value))
    if hasattr(kind, "__pydantic_fields_set__"):
        fields = {key: getattr(value, name, None) for key, name in _model_keys(kind).items()}
        return fields | (value.__pydantic_extra__ or {})
    return None


def parts_of_models(value: Any) -> Collection[Any] | int | None:
    """Return `parts_of(value)`, but reject iterators, which pydantic would consume or iterate over forever."""
    if isinstance(value, Iterator) and type(value) not in registered:
        raise OutOfBoundsError(
            f"it contains an iterator ({type(value).__name__}). Convert the iterator to a list."
        )
    return parts_of(value)


@lru_cache(1024)
def _field_names(cls: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(cls)]


@lru_cache(1024)
def _model_keys(cls: Any) -> dict[str, str]:
    """Return the names of the fields that a model writes, by their keys in its JSON."""
    fields = cls.model_fields.items()
    return {field.serialization_alias or name: name for name, field in fields if not field.exclude}
