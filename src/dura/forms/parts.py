"""Finds the parts of a form: what its references name, its alternatives, and the forms of its items and fields."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

Form = Mapping[str, Any]

HINTS: Final = "x-hints"
"""The keyword in the form of a task's parameters that holds extra forms, by parameter name.

These forms only guide how typed input is parsed, and never reject a value.
"""

CHOICE_NAMES: Final = "x-enum-varnames"
"""This keyword of a form gives the names of its choices."""


def resolved(form: Form | bool, definitions: Form) -> tuple[Form, Form]:
    """Return the form with its `$ref` resolved, and the `$defs` that are in scope inside it."""
    found: Form = {} if isinstance(form, bool) else form
    definitions = {**definitions, **found.get("$defs", {})}
    while "$ref" in found:
        named = definitions.get(found["$ref"].rpartition("/")[2], {})
        found = {**named, **{name: value for name, value in found.items() if name != "$ref"}}
    return found, definitions


def alternatives(form: Form | bool, definitions: Form) -> Iterator[Form]:
    """Yield each alternative of a form, by expanding `anyOf`, `oneOf` and lists of types."""
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        for part in any_of:
            yield from alternatives(part, definitions)
    elif len(types := types_of(form)) > 1:
        yield from ({**form, "type": each} for each in types)
    else:
        yield form


def item_form(form: Form, index: int) -> Any:
    """Return the form of an item of a list."""
    first = form.get("prefixItems", [])
    return first[index] if index < len(first) else form.get("items", True)


def field_form(form: Form, name: str) -> Any:
    """Return the form of a field of an object; False if the object must not have that field."""
    return form.get("properties", {}).get(name, form.get("additionalProperties", True))


def types_of(form: Form) -> list[str]:
    """Return the JSON types that a form names."""
    types = form.get("type", [])
    return [types] if isinstance(types, str) else types


def choices_of(form: Form) -> list[Any] | None:
    """Return the only values that a form permits; None if it lists none."""
    return [form["const"]] if "const" in form else form.get("enum")
