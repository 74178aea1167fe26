"""The JSON values that an operator types: their templates, their parsing, and their merging with others' changes.

A template has placeholders, called gaps, as in `{"approved": <true or false>}`. A gap is not valid JSON, so
it cannot be sent by mistake. In a merge, objects are merged key by key, at any depth; anything else as a whole.
"""

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from dura.monitor.format.format_values import is_cut
from dura.records import PayloadTemplate
from dura.redaction import MARK, holds_mark
from dura.values.json_text import InvalidJson, read_json

GAP: Final = "<value>"
"""The placeholder in a template for a value of any type."""

YES_OR_NO: Final = "<true or false>"

_KINDS: Final[dict[type[object], str]] = {
    bool: YES_OR_NO,
    int: "<number>",
    float: "<number>",
    str: "<text>",
}
_GAPS: Final = (GAP, *dict.fromkeys(_KINDS.values()))

_GAP_OR_STRING: Final = re.compile(rf'"[^"\\]*(?:\\.[^"\\]*)*"|({"|".join(_GAPS)})', re.DOTALL)
_WRITTEN: Final = re.compile(rf'"\\u0000({"|".join(_GAPS)})"(?!:)')
"""Matches a placeholder in the output of `json.dumps`: a string that begins with NUL and is not a key."""


class PayloadError(ValueError):
    """Raised if the typed text is not a complete, valid JSON payload."""

    def __init__(self, said: str, at: slice, *, unfinished: bool = False) -> None:
        super().__init__(said)
        self.at = at
        """The slice of the text that must be replaced. An empty slice only marks the position of the error."""
        self.unfinished = unfinished
        """Whether the text is merely incomplete, for example because a placeholder is not filled in."""


def parse_payload(text: str) -> Any:
    """Parse the typed text, and return its JSON value.

    Raises:
        PayloadError: The text is empty, is not valid JSON, or contains a placeholder or `[hidden]`. The
            message says where.
    """
    if not text.strip():
        raise PayloadError("enter a JSON value, or null for no value", slice(0, len(text)), unfinished=True)
    try:
        value = read_json(text)
    except InvalidJson as error:
        gap = first_gap(text)
        if gap is None or error.at.start < gap.start:
            hint = "; text needs double quotes" if text[error.at.start :][:1].isalpha() else ""
            raise PayloadError(
                f"not JSON: {error}{hint}" if error.malformed else str(error), error.at
            ) from error
        line = text[: gap.start].count("\n") + 1
        said = f"fill in {text[gap]} at line {line} (null is allowed)"
        raise PayloadError(said, gap, unfinished=True) from error
    if holds_mark(value):
        place = max(text.find(MARK), 0)
        line = text[:place].count("\n") + 1
        raise PayloadError(
            f"{MARK} at line {line} is a placeholder: type the real value, or run dura-tui with --reveal",
            slice(place, place + len(MARK)) if MARK in text else slice(0, 0),
            unfinished=True,
        )
    return value


def first_gap(text: str) -> slice | None:
    """Return the position of the first placeholder, such as `<number>`, outside JSON strings, or None."""
    return next((slice(*found.span(1)) for found in _GAP_OR_STRING.finditer(text) if found[1]), None)


# --- templates --------------------------------------------------------------------------------------------------------


def beginnings(template: PayloadTemplate | None) -> tuple[str, ...]:
    """Return the initial texts that the payload editor offers, the best one first. "" means no payload.

    If the template comes from an earlier event, its keys alone come first, because the values belong to
    another case. A template from the key-value state comes first with its values, and with a placeholder for
    each `null` and `""`.
    """
    if template is None or is_cut(template.payload):
        return ("",)
    whole, keys = values_of(template), keys_of(template)
    ways = (whole, keys) if template.source == "state" else (keys, whole)
    return tuple(dict.fromkeys("" if way == "null" else way for way in (*ways, "")))


def keys_of(template: PayloadTemplate) -> str:
    """Return the template as JSON with a placeholder for each value, or `null` for an event without payload."""
    value = _read(template.payload)
    return "null" if value is None and template.source == "event" else _written(_with_leaves(value, _emptied))


def values_of(template: PayloadTemplate) -> str:
    """Return the template as JSON with its values, and a placeholder for each redacted or blank value."""
    return _written(
        _with_leaves(_read(template.payload), partial(_filled, written=template.source == "state"))
    )


def _read(text: str) -> object:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return _gap(GAP)


def _written(value: object) -> str:
    try:
        return _WRITTEN.sub(r"\1", json.dumps(value, indent=2, ensure_ascii=False))
    except RecursionError:
        return GAP


def _gap(kind: str) -> str:
    return f"\0{kind}"


def _with_leaves(value: object, change: Callable[[object], object]) -> object:
    """Return a JSON value with `change` applied to everything in it but its objects and lists."""
    if isinstance(value, dict):
        return {key: _with_leaves(item, change) for key, item in value.items()}
    if isinstance(value, list):
        return [_with_leaves(item, change) for item in value]
    return change(value)


def _filled(value: object, *, written: bool) -> object:
    if written and value == "":
        return _gap(_KINDS[str])
    hidden = isinstance(value, str) and MARK in value
    return _gap(GAP) if hidden or (value is None and written) else value


def _emptied(value: object) -> object:
    hidden = isinstance(value, str) and (MARK in value or value == _gap(GAP))
    return _gap(GAP if hidden else _KINDS.get(type(value), GAP))


_ABSENT: Final = sentinel("_ABSENT")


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
