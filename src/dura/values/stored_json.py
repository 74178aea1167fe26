"""Encodes values as the JSON text that is stored, within the limits on size and depth, and decodes that text.

Decoding returns only JSON's types: a tuple becomes a list, a numeric key becomes a string, and a numpy scalar
becomes a built-in type. The engine returns the decoded text even for a value that it has just computed, so
that the first run and later replays see the same value.

A value is measured before it is converted or encoded, because a small object can expand to a huge text if it
refers to the same parts many times. Values that are already stored are never measured.

A "note" is extra data in a JSON value, such as which fields of a pydantic model were set. An object has its
note under the key `$dura`, and the text of a time has suffixes ("tags") such as `[_dura-fold=1]`. A note
changes nothing around it, so `without_notes` returns the JSON that people see and that comparisons use.
"""

import json
import re
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from itertools import chain
from math import isfinite
from types import CoroutineType
from typing import Any, Final, NamedTuple

from dura.base.runtime.locks import RLock
from dura.errors import NotStorable, raised_by_dura
from dura.values.codecs.numpy_scalars import natives

type Note = dict[str, Any]


type Parts = Callable[[Any], Collection[Any] | int | None]
"""A function that tells `check_bounds` what a non-JSON object contains.

It returns the values inside the object, or the length of the text that the object is stored as, or None if
neither is known.
"""

type Replace = Callable[[list[Any]], list[Any] | None]
"""A function that returns plain values which hold all parts of some non-JSON objects of one class, or None."""

MAX_JSON_CHARS: Final = 200_000_000
"""Maximum characters of a value as JSON. SQLite limits a row to 1 GB, and a character takes up to four bytes."""

MAX_DEPTH: Final = 1_000
"""Maximum nesting depth of lists and objects."""

MAX_DIGITS: Final = 4_300
"""Maximum digits of an int. By default, Python cannot parse a longer one."""

_LARGEST_INT: Final = 10**MAX_DIGITS - 1

_SMALLEST_INT: Final = -_LARGEST_INT


_SHORT: Final = 10_000
"""A length that is far below the limits, in characters for a string and in bits for an int."""

_MAX_SMALL_ITEMS: Final = 200
"""Maximum number of items, at all levels together, in a value that is stored without being measured."""

_MAX_PLAIN_ITEMS: Final = 2_000_000
"""Maximum number of items that `_is_plain_and_modest` looks at. It holds a list of those of one level."""

_TEXT: Final = frozenset({str})

_PLAIN: Final = frozenset({dict, list, str, int, float, bool, type(None)})

_UNDERESTIMATE: Final = 8
"""The factor by which JSON text can exceed its estimated length, because of escapes and the digits of floats."""

_PIECE: Final = 1_000_000
"""How many characters of a long string are escaped at a time in order to measure it."""

_FRAMES: Final = 8 * MAX_DEPTH
"""The number of stack frames that converting the most deeply nested value may need."""

_recursion_limit_lock: Final = RLock()


_KEY: Final = "$dura"

_VALUE: Final = "$value"

_TAG: Final = re.compile(r"\[_dura-(\w+)=([^]]*)]")
"""Matches a tag such as `[_dura-fold=1]` at the end of a time. The syntax follows the suffixes of RFC 9557."""


_SCALARS: Final = frozenset({bool, int, str})

_encoder = json.JSONEncoder(allow_nan=False, ensure_ascii=False)

_ascii_encoder = json.JSONEncoder(allow_nan=False)
"""The encoder for values with lone surrogates, which UTF-8 cannot represent."""


_scan: Final = json.JSONDecoder().scan_once  # type: ignore[attr-defined]
"""The parser behind `json.loads`. Calling it directly skips the work that dominates for small values."""


def _make_writer(
    encoder: json.JSONEncoder, quote: Callable[[str], str]
) -> Callable[[Any, int], Iterable[str]]:
    """Return a reusable instance of the C encoder that `JSONEncoder.encode` creates anew on each call.

    Creating that encoder takes longer than encoding a small value. The instance does not detect cycles, which
    `check_bounds` does. The API is undocumented, so it is tested on a sample first.
    """
    sample = {"é": [1.5, None], "a": True}
    with suppress(AttributeError, TypeError):
        write: Callable[[Any, int], Iterable[str]] = json.encoder.c_make_encoder(  # type: ignore[attr-defined]
            None, encoder.default, quote, None, ": ", ", ", False, False, False
        )  # fmt: skip
        if "".join(write(sample, 0)) == encoder.encode(sample):
            return write
    return lambda value, _: (encoder.encode(value),)


_write: Final = _make_writer(_encoder, json.encoder.encode_basestring)

_write_ascii: Final = _make_writer(_ascii_encoder, json.encoder.encode_basestring_ascii)


class Payload(NamedTuple):
    """An encoded event payload, stream item, message or answer."""

    text: str
    classes: str | None = None
    """The names of the sender's classes as JSON (see `payloads`), or None if it names none."""


class OutOfBoundsError(Exception):
    """A value exceeds a limit. The message says which limit, and is worded to follow the value's name."""

    def of(self, what: str) -> NotStorable:
        """Return this error as a public `NotStorable`, whose message names the value as `what`."""
        return NotStorable(f"{what} cannot be stored: {self}")


def encode(value: Any, what: str, *, dumped: bool = False) -> str:
    """Encode a value as JSON text.

    Args:
        value: The value.
        what: The name of the value in error messages, such as `the result of run 1f…`.
        dumped: True if the value comes from `Codec.dump`, which has already checked its size.

    Raises:
        NotStorable: The value contains a non-JSON type, NaN, Infinity or a cycle, or is too deep or too
            large.
    """
    if value is None:
        return "null"
    kind = type(value)
    if kind is int and value.bit_length() < _SHORT:
        return repr(value)
    try:
        if not (dumped or kind is bool or (kind is str and len(value) < _SHORT) or is_small_json(value)):
            with_deep_stack(check_bounds, value)
        try:
            text = "".join(_write(value, 0))
        except raised_by_dura(TypeError, RecursionError):
            value = with_deep_stack(natives, value)
            text = with_deep_stack(_encoder.encode, value)
        if not text.isascii():
            try:
                text.encode()
            except UnicodeEncodeError:
                text = with_deep_stack(_ascii_encoder.encode, value)
        if len(text) > MAX_JSON_CHARS:
            raise _too_large()
        if dumped and len(text) > MAX_DEPTH and text.count("[") + text.count("{") > MAX_DEPTH:
            with_deep_stack(check_bounds, value)  # The codec may have added nesting since its own check.
    except OutOfBoundsError as error:
        raise error.of(what) from None
    except raised_by_dura(MemoryError) as error:
        raise NotStorable(
            f"{what} cannot be stored: the process ran out of memory while encoding it. Give the process more "
            "memory, or keep the data elsewhere and store only its path or URL."
        ) from error
    except raised_by_dura(TypeError, ValueError, RecursionError) as error:
        if isinstance(value, CoroutineType):
            value.close()
            raise NotStorable(
                f"{what} is a coroutine: an async function was called and not awaited. Run it with asyncio.run(...)."
            ) from None
        raise NotStorable(
            f"{what} cannot be stored: {error}. Pass JSON values: dict, list, str, finite numbers, bool, None."
        ) from error
    return text


def decode(text: str | bytes | None) -> Any:
    """Decode JSON text from the store, or its bytes. NULL is None."""
    if type(text) is str:
        try:
            value, end = _scan(text, 0)
            if end == len(text):
                return value
        except raised_by_dura(StopIteration, json.JSONDecodeError, RecursionError):
            pass
    return None if text is None else with_deep_stack(json.loads, text)


def ascii_json(stored: Any) -> str:
    """Return what `json.dumps(stored, allow_nan=False)` returns, in half the time for a small value."""
    return "".join(_write_ascii(stored, 0))


def is_scalar(value: Any) -> bool:
    """Return whether the value is a scalar that is certain to be unchanged by encoding and decoding."""
    # Only ASCII strings qualify, since two adjacent lone surrogates would be decoded as one character.
    return value.isascii() if type(value) is str else value is None or type(value) in _SCALARS


def is_small_json(value: Any) -> bool:
    """Return whether a value is plain JSON and far below all limits, as most parameters and results are.

    Such a value needs no other check. This function calls no Python code, since every spawn and step pays for
    it.
    """
    items = [value]
    for item in items:  # The list grows while it is read. A cycle makes it too long.
        kind = type(item)
        if kind is str:
            is_small = len(item) < _SHORT
        elif kind is int:
            is_small = item.bit_length() < _SHORT
        elif kind is float:
            is_small = isfinite(item)
        elif (kind is dict or kind is list) and len(items) + len(item) < _MAX_SMALL_ITEMS:
            is_small = kind is list or (_TEXT.issuperset(map(type, item)) and sum(map(len, item)) < _SHORT)
            items += item if kind is list else item.values()
        else:
            is_small = item is None or kind is bool
        if not is_small:
            return False
    return True


def check_bounds(value: Any, parts: Parts | None = None, stand_ins: Replace | None = None) -> None:
    """Reject a value that certainly exceeds a limit. `encode` checks the exact length later.

    `stand_ins` only makes the check faster for a value with many objects.

    Raises:
        OutOfBoundsError: The value is too large or too deep, contains itself, or has an int with too many
            digits.
        RecursionError: The value is too deep for the remaining stack; see `with_deep_stack`.
    """
    items = value if type(value) is dict or type(value) is list else (value,)
    level = 1 if items is value else 0
    if (items is value or stand_ins) and _is_plain_and_modest(value, stand_ins):
        return
    if _measure(items, level, {}, parts, exact=False)[0] > MAX_JSON_CHARS // _UNDERESTIMATE:
        _measure(items, level, {}, parts, exact=True)


def with_deep_stack[T](function: Callable[..., T], /, *args: Any) -> T:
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


def with_note(stored: Any, note: Note) -> Any:
    """Return the JSON value with `note` under the key `$dura`. A value that is not an object is wrapped in one."""
    if not note:
        return stored
    has_room = type(stored) is dict and _KEY not in stored and _VALUE not in stored
    return {**stored, _KEY: note} if has_room else {_VALUE: stored, _KEY: note}


def split_note(stored: Any) -> tuple[Any, Note]:
    """Separate a JSON value from the note that `with_note` added, and return both. The note may be empty."""
    if type(stored) is not dict or type(stored.get(_KEY)) is not dict:
        return stored, {}
    rest = stored.copy()
    note = rest.pop(_KEY)
    return rest.get(_VALUE, rest), note


def with_tags(text: str, tags: dict[str, str]) -> str:
    """Append a suffix such as `[_dura-fold=1]` to the text of a time for each tag."""
    return text + "".join(f"[_dura-{name}={value}]" for name, value in tags.items())


def split_tags(text: str) -> tuple[str, dict[str, str]]:
    """Separate the text of a time from the tags that `with_tags` appended, and return both."""
    return (_TAG.sub("", text), dict(_TAG.findall(text))) if "[_dura-" in text else (text, {})


def may_have_notes(text: str) -> bool:
    """Whether `without_notes` may change the value of this JSON text."""
    return _KEY in text or "[_dura-" in text


def text_without_notes(text: str) -> str:
    """Return JSON text without dura's notes, for display. Text that is not valid JSON is returned unchanged."""
    if may_have_notes(text):
        with suppress(ValueError, RecursionError):
            return json.dumps(without_notes(json.loads(text)), ensure_ascii=False)
    return text


def without_notes(stored: Any) -> Any:
    """Return a copy of a JSON value without any of its notes."""
    stored = split_note(stored)[0]
    kind = type(stored)
    if kind is dict:
        return {split_tags(key)[0]: without_notes(item) for key, item in stored.items()}
    if kind is list:
        return [without_notes(item) for item in stored]
    return split_tags(stored)[0] if kind is str else stored


def _is_plain_and_modest(value: Any, stand_ins: Replace | None) -> bool:
    """Return whether a value has only JSON's own types or objects with stand-ins, and is well within all limits.

    This takes a whole level of the value at a time, which for a table of records is several times as fast as
    `_measure`. A part that occurs twice counts twice, so a cycle makes the value too large or too deep.
    """
    level: list[Any] = [value]
    count, size = 1, 0
    for _ in range(MAX_DEPTH):
        kinds = set(map(type, level))
        dicts, lists, texts, ints = (
            _of_type(kind, level) if kind in kinds else [] for kind in (dict, list, str, int)
        )
        for kind in kinds - _PLAIN:
            if stand_ins is None or (plain := stand_ins(_of_type(kind, level))) is None:
                return False
            lists.append(plain)
        count += 2 * sum(map(len, dicts)) + sum(map(len, lists))
        if count > _MAX_PLAIN_ITEMS or not _TEXT.issuperset(map(type, keys := [*chain.from_iterable(dicts)])):
            return False
        bits = [*map(int.bit_length, ints)]
        size += 6 * (len(level) + len(keys)) + sum(map(len, texts)) + sum(map(len, keys)) + sum(bits) // 3
        if size > MAX_JSON_CHARS // _UNDERESTIMATE or max(bits, default=0) >= _SHORT:
            return False
        if not (level := [*chain.from_iterable(map(dict.values, dicts)), *chain.from_iterable(lists)]):
            return True
    return False


def _of_type(kind: type, values: list[Any]) -> list[Any]:
    return [each for each in values if type(each) is kind]


def _measure(
    items: Collection[Any], level: int, known: dict[int, Any], parts: Parts | None, *, exact: bool
) -> tuple[int, int]:
    """Return a lower bound for the JSON length of a container's items, and the nesting depth below the container."""
    if level > MAX_DEPTH:
        raise _too_deep()
    size = below = 0
    if isinstance(items, (dict, frozendict)):
        if not exact and _TEXT.issuperset(map(type, items)):
            size, items = 4 * len(items) + sum(map(len, items)), items.values()
        else:
            items = [*items, *items.values()]
    elif 3 * len(items) - 2 > MAX_JSON_CHARS:
        raise _too_large()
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
        if size - 2 > MAX_JSON_CHARS:
            raise _too_large()
    return size, below


def _measure_object(
    value: Any, level: int, known: dict[int, Any], parts: Parts | None, *, exact: bool
) -> tuple[int, int]:
    """Return the estimated JSON length and the nesting depth of one item that is not a plain scalar."""
    key, is_json = id(value), isinstance(value, (dict, frozendict, list, tuple))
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
    pieces = (text[start : start + _PIECE] for start in range(0, min(len(text), MAX_JSON_CHARS + 1), _PIECE))
    return sum(len(_encoder.encode(piece)) - 2 for piece in pieces)


def _too_large() -> OutOfBoundsError:
    return OutOfBoundsError(
        f"it is too large: as JSON it has more than {MAX_JSON_CHARS:,} characters. Keep the data elsewhere, "
        "and store only its path or URL."
    )


def _too_deep() -> OutOfBoundsError:
    return OutOfBoundsError(
        f"it is nested more than {MAX_DEPTH:,} levels deep. Store its parts in a flat list."
    )
