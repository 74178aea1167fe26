"""Enforces the limits on the size and nesting depth of a value that is to be stored.

A value is measured before it is converted or encoded, because a small object can expand to a huge text if it
refers to the same parts many times. Each shared part is measured once. Values that are already stored are
never measured.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Collection
from typing import Any, Final, TypeVar

from dura.base.locks import RLock
from dura.errors import NotStorable

T = TypeVar("T")

MAX_JSON_CHARS: Final = 200_000_000
"""Maximum characters of a value as JSON. SQLite limits a row to 1 GB, and a character takes up to four bytes."""

MAX_DEPTH: Final = 1_000
"""Maximum nesting depth of lists and objects."""

MAX_DIGITS: Final = 4_300
"""Maximum digits of an int. By default, Python cannot parse a longer one."""

_LARGEST_INT: Final = 10**MAX_DIGITS - 1
_SMALLEST_INT: Final = -_LARGEST_INT

SHORT: Final = 10_000
"""A length that is far below the limits, in characters for a string and in bits for an int."""

_TEXT: Final = frozenset({str})

_FEW: Final = 100

_UNDERESTIMATE: Final = 8
"""The factor by which JSON text can exceed its estimated length, because of escapes and the digits of floats."""

_PIECE: Final = 1_000_000
"""How many characters of a long string are escaped at a time in order to measure it."""

_FRAMES: Final = 8 * MAX_DEPTH
"""The number of stack frames that converting the most deeply nested value may need."""

_recursion_limit_lock: Final = RLock()

Parts = Callable[[Any], Collection[Any] | int | None]
"""A function that tells `check_bounds` what a non-JSON object contains.

It returns the values inside the object, or the length of the text that the object is stored as, or None if
neither is known.
"""


class OutOfBoundsError(Exception):
    """A value exceeds a limit. The message says which limit, and is worded to follow the value's name."""

    def of(self, what: str) -> NotStorable:
        """Return this error as a public `NotStorable`, whose message names the value as `what`."""
        return NotStorable(f"{what} cannot be stored: {self}")


def check_bounds(value: Any, parts: Parts | None = None) -> None:
    """Reject a value that certainly exceeds a limit. The exact length is checked later, by `check_length`.

    Raises:
        OutOfBoundsError: The value is too large or too deep, contains itself, or has an int with too many
            digits.
        RecursionError: The value is too deep for the remaining stack; see `with_deep_stack`.
    """
    if type(value) is float or (type(value) is dict and _is_small(value)):
        return
    items = value if type(value) is dict or type(value) is list else (value,)
    level = 1 if items is value else 0
    if _measure(items, level, {}, parts, exact=False)[0] > MAX_JSON_CHARS // _UNDERESTIMATE:
        _measure(items, level, {}, parts, exact=True)


def check_length(characters: int) -> None:
    """Raise `OutOfBoundsError` if JSON text of this many characters is too long to store."""
    if characters > MAX_JSON_CHARS:
        raise OutOfBoundsError(
            f"it is too large: as JSON it has more than {MAX_JSON_CHARS:,} characters. Keep the data elsewhere, "
            "and store only its path or URL."
        )


def _is_small(value: dict[Any, Any]) -> bool:
    """Return whether a dict has only a few short scalars, as most params and results do.

    This shortcut takes half as long as measuring the dict.
    """
    if len(value) > _FEW:
        return False
    for key, item in value.items():
        kind = type(item)
        if kind is str:
            if len(item) > SHORT:
                return False
        elif kind is int:
            if item.bit_length() > SHORT:
                return False
        elif not (item is None or kind is bool or kind is float):
            return False
        if type(key) is not str or len(key) > SHORT:
            return False
    return True


def _measure(
    items: Collection[Any], level: int, known: dict[int, Any], parts: Parts | None, *, exact: bool
) -> tuple[int, int]:
    """Return a lower bound for the JSON length of a container's items, and the nesting depth below the container."""
    if level > MAX_DEPTH:
        raise _too_deep()
    size = below = 0
    if isinstance(items, dict):
        if not exact and _TEXT.issuperset(map(type, items)):
            size, items = 4 * len(items) + sum(map(len, items)), items.values()
        else:
            items = [*items, *items.values()]
    elif len(items) > _PIECE:
        check_length(3 * len(items) - 2)
    before: Any = known
    length = 0
    for item in items:
        if item is not before:
            before, kind = item, type(item)
            if kind is str:
                length = 2 + (_escaped_length(item) if exact else len(item))
            elif kind is int:
                if not _SMALLEST_INT <= item <= _LARGEST_INT:
                    raise OutOfBoundsError(
                        f"it contains an int of more than {MAX_DIGITS:,} digits. Store that number as bytes."
                    )
                length = item.bit_length() * 3 // 10 or 1
            elif kind is float:
                length = len(repr(item)) if exact else 3
            elif item is None or kind is bool:
                length = 4
            else:
                length, levels = _measure_object(item, level, known, parts, exact=exact)
                if levels > below:
                    below = levels
        size += length + 2
        if size > MAX_JSON_CHARS:
            check_length(size - 2)
    return size, below


def _measure_object(
    value: Any, level: int, known: dict[int, Any], parts: Parts | None, *, exact: bool
) -> tuple[int, int]:
    """Return the estimated JSON length and the nesting depth of one item that is not a plain scalar."""
    key, is_json = id(value), isinstance(value, (dict, list, tuple))
    if key in known:
        found: tuple[int, int] | None = known[key]
        if found is None:
            if is_json:
                raise OutOfBoundsError("it contains itself.")
            return 1, 0  # Allow the cycle, since the object's class may know how to store it.
        if level + found[1] > MAX_DEPTH:
            raise _too_deep()
        return found
    inside = value if is_json else len(value) if isinstance(value, str) else parts and parts(value)
    if inside is None or isinstance(inside, int):
        return inside or 1, 0
    known[key] = None
    size, below = _measure(inside, level + 1, known, parts, exact=exact)
    found = known[key] = size, below + 1
    return found


def _escaped_length(text: str) -> int:
    size = 0
    for start in range(0, len(text), _PIECE):
        size += len(json.dumps(text[start : start + _PIECE], ensure_ascii=False)) - 2
        check_length(size)
    return size


def _too_deep() -> OutOfBoundsError:
    return OutOfBoundsError(
        f"it is nested more than {MAX_DEPTH:,} levels deep. Store its parts in a flat list."
    )


def with_deep_stack(function: Callable[..., T], /, *args: Any) -> T:
    """Call a recursive function, and on RecursionError retry with a limit that allows `MAX_DEPTH` levels.

    As a result, what can be stored and read does not depend on how deep the caller's stack is.
    """
    try:
        return function(*args)
    except RecursionError:
        pass
    with _recursion_limit_lock:
        limit = sys.getrecursionlimit()
        try:
            sys.setrecursionlimit(limit + _FRAMES)
            return function(*args)
        finally:
            sys.setrecursionlimit(limit)
