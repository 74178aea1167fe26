"""Three-way merge of JSON values. Objects are merged key by key, at any depth; anything else as a whole."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

_ABSENT: Final = object()


def merged(base: Any, mine: Any, theirs: Any) -> Any:
    """Apply the changes from `base` to `mine` to `theirs`, and return the result. `mine` wins a conflict."""
    if same(base, mine):
        return theirs
    if not (isinstance(base, dict) and isinstance(mine, dict) and isinstance(theirs, dict)):
        return mine
    result = {}
    for key in (*theirs, *(key for key in mine if key not in theirs)):
        value = merged(*(value.get(key, _ABSENT) for value in (base, mine, theirs)))
        if value is not _ABSENT:
            result[key] = value
    return result


def differences(before: Any, after: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield `(path, old, new)` for each difference between two JSON values. `absent` detects a missing key."""
    if same(before, after):
        return
    if isinstance(before, dict) and isinstance(after, dict):
        for key in dict.fromkeys((*before, *after)):
            inner = f"{path}.{key}" if path else key
            yield from differences(before.get(key, _ABSENT), after.get(key, _ABSENT), inner)
    else:
        yield path, before, after


def absent(value: Any) -> bool:
    """Whether a value of `differences` means that the key did not exist."""
    return value is _ABSENT


def same(one: Any, other: Any) -> bool:
    """Whether two JSON values are equal. Unlike in Python, `true`, `1` and `1.0` differ."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(same(value, other[key]) for key, value in one.items())
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(same, one, other))
    return type(one) is type(other) and bool(one == other)
