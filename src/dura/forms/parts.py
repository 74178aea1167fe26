"""Finds the parts of a form: what its references name, its alternatives, and the forms of its items and fields."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import permutations
from typing import Any, Final

Form = Mapping[str, Any]

HINTS: Final = "x-hints"
"""The keyword in the form of a task's parameters that holds extra forms, by parameter name.

These forms only guide how typed input is parsed, and never reject a value.
"""

CHOICE_NAMES: Final = "x-enum-varnames"
"""This keyword of a form gives the names of its choices."""

_TEXT_CLASSES: Final = {
    "": "str", "uuid": "UUID", "date": "date", "date-time": "datetime", "time": "time", "decimal": "Decimal",
    "base64": "bytes",
}  # fmt: skip
"""The name of the class that is stored as a string of each format."""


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


def lookalikes(any_of: list[Form]) -> dict[str, Form]:
    """Return the classes among a union's members that a value may fit together with another, by their tags.

    A value chooses such a member with its tag, as in `{"$Reject": {"comment": "no receipt"}}`.
    """
    classes = [member for member in tagged(any_of).items() if "title" in member[1]]
    pairs = [pair for pair in permutations(classes, 2) if _overlap(pair[0][1], pair[1][1])]
    return dict(member for pair in pairs for member in pair)


def tagged(any_of: list[Form]) -> dict[str, Form]:
    """Return the members of a union that a value can choose with a tag, by their tags."""
    named = [(name, part) for part in any_of if isinstance(part, dict) and (name := _class_name(part))]
    return {
        f"${name}": part
        for (name, part), (_, other) in permutations(named, 2)
        if _json_types(part) & _json_types(other)
    }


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


def _class_name(form: Form) -> str | None:
    is_text = form.get("type") == "string"
    return form.get("title") or (_TEXT_CLASSES.get(form.get("format", "")) if is_text else None)


def _json_types(form: Form) -> set[object]:
    return {
        *types_of(form),
        *("string" if type(each) is str else type(each) for each in choices_of(form) or ()),
    }


def _overlap(form: Form, other: Form) -> bool:
    """Whether a value with only the fields of `other` may fit `form` too."""
    if (choices := choices_of(form)) is not None and (others := choices_of(other)) is not None:
        return any(choice in others for choice in choices)
    fields, other_fields = form.get("properties", {}), other.get("properties", {})
    return other_fields.keys() >= set(form.get("required", ())) and all(
        _overlap(resolved(fields[name], {})[0], resolved(other_fields[name], {})[0])
        for name in fields.keys() & other_fields.keys()
    )
