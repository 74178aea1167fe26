"""Finds the keywords and types of a stored form that only a newer release knows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dura.forms.parts import CHOICE_NAMES
from dura.stored_json.codec import unknown_word

_TYPES: Final = ("boolean", "integer", "number", "string", "null", "array", "object")

_NESTED: Final = ("items", "prefixItems", "additionalProperties", "anyOf", "oneOf", "allOf")
"""The keywords that hold a form or a list of forms."""

_NAMED: Final = ("properties", "$defs")
"""The keywords that hold forms by name."""

_KEYWORDS: Final = frozenset({
    *_NESTED, *_NAMED, CHOICE_NAMES, "type", "enum", "const", "format", "minimum", "maximum", "exclusiveMinimum",
    "exclusiveMaximum", "multipleOf", "minLength", "maxLength", "pattern", "minItems", "maxItems", "uniqueItems",
    "required", "default", "description", "title", "$ref",
})  # fmt: skip


def without_unknown(stored: Any, own: Any) -> Any:
    """Return a stored form without the keywords that neither dura nor the code's `own` form has."""
    if isinstance(stored, list) and isinstance(own, list) and len(stored) == len(own):
        return list(map(without_unknown, stored, own))
    if not (isinstance(stored, dict) and isinstance(own, dict)):
        return stored
    known = {key: value for key, value in stored.items() if key in own or key in _KEYWORDS}
    for key in known.keys() & own.keys():
        if key in _NESTED:
            known[key] = without_unknown(stored[key], own[key])
        elif key in _NAMED and isinstance(stored[key], dict):
            known[key] = {
                name: without_unknown(each, own[key].get(name)) for name, each in stored[key].items()
            }
    return known


def unknown_type(stored: Any, own: Any, what: str) -> str | None:
    """Return a message if a stored form has a `type` that neither dura nor the code's `own` form knows; else None."""
    known = [*_TYPES, *_types_in(own)]
    return next(filter(None, (unknown_word(each, known, what) for each in _types_in(stored))), None)


def _types_in(form: Any) -> Iterator[Any]:
    if isinstance(form, list):
        for each in form:
            yield from _types_in(each)
    elif isinstance(form, dict):
        for key, value in form.items():
            if key == "type":
                yield from value if isinstance(value, list) else [value]
            elif key in _NESTED:
                yield from _types_in(value)
            elif key in _NAMED and isinstance(value, dict):
                yield from _types_in([*value.values()])
