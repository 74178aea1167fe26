"""Puts forms, choices and answers into words for people."""

from __future__ import annotations

import json
import operator
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from dura.base.durations import exact_duration, in_seconds
from dura.forms.parts import (
    CHOICE_NAMES,
    Form,
    alternatives,
    choices_of,
    lookalikes,
    resolved,
    types_of,
)

_WORDS: Final = {
    "boolean": "yes or no",
    "integer": "a whole number",
    "number": "a number",
    "string": "text",
    "null": "nothing",
    "array": "a list",
    "object": "a JSON object",
    "date": "a date (2026-01-31)",
    "date-time": "a time (2026-01-31 12:00)",
    "time": "a time of day (12:00)",
    "uuid": "a UUID",
    "decimal": "a number",
    "seconds": "a duration (90s, 1h 30m)",
    "duration": "a duration (90s, 1h 30m)",
    "base64": "bytes in base64",
}

LIMITS: Final[dict[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minimum": (operator.ge, "{} or more"),
    "maximum": (operator.le, "{} or less"),
    "exclusiveMinimum": (operator.gt, "more than {}"),
    "exclusiveMaximum": (operator.lt, "less than {}"),
    "multipleOf": (lambda value, step: Decimal(str(value)) % Decimal(str(step)) == 0, "a multiple of {}"),
}
"""Maps each keyword that limits a number to its test and to the words that describe the limit."""


def describe(form: Form) -> str:
    """Return a short description of the answers that a form accepts.

    Examples are `yes or no`, `one of: red, green` and `amount (number), note (text, optional)`.
    """
    return described(form, {})


def shown_choices(form: Form) -> dict[str, Any]:
    """Return the choices by their labels.

    A string is its own label. Other values are labelled with their names, if the form gives names.
    """
    choices = choices_of(form) or []
    if CHOICE_NAMES in form and not all(isinstance(choice, str) for choice in choices):
        return dict(zip(form[CHOICE_NAMES], choices, strict=False))
    return {shown_choice(choice): choice for choice in choices}


def shown_answer(form: Form, value: Any) -> str:
    """Format an answer as a user would type it, so that the user can check how the input was understood."""
    for simple in alternatives(form, {}):
        for name, choice in shown_choices(simple).items():
            if type(choice) is type(value) and choice == value:
                return name
        if simple.get("format") in ("seconds", "duration") and value is not None:
            with suppress(ValueError):
                return exact_duration(in_seconds(value))
    return ("yes" if value else "no") if isinstance(value, bool) else shown_choice(value)


def described(form: Form | bool, definitions: Form, *, in_field: bool = False) -> str:
    """Describe a form. An object inside a field is not described further, since it may contain itself."""
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        alike = lookalikes(any_of)
        words = [
            f'{{"{tag}": {_described_member(part, definitions, in_field)}}}' for tag, part in alike.items()
        ]
        words += [
            described(part, definitions, in_field=in_field) for part in any_of if part not in alike.values()
        ]
        return " or ".join(dict.fromkeys(words))
    if choices_of(form) is not None:
        return f"one of: {', '.join(shown_choices(form))}"
    if (fields := form.get("properties")) and not in_field:
        needed = form.get("required", ())
        return ", ".join(_described_field(name, fields[name], definitions, name in needed) for name in fields)
    if parts := form.get("allOf"):
        return described(parts[0], definitions, in_field=in_field)
    types = types_of(form)
    kind = _WORDS.get(form.get("format", "")) or " or ".join(_WORDS.get(each, each) for each in types)
    if types == ["array"] and form.get("items"):
        kind += f" ({_without_article(described(form['items'], definitions, in_field=in_field))})"
    limits = [limit_in_words(words, form[name]) for name, (_, words) in LIMITS.items() if name in form]
    return ", ".join([kind or "any JSON value", *limits])


def limit_in_words(words: str, limit: float) -> str:
    """Insert a limit into a template such as `{} or more`. A whole number is written without a fraction."""
    return words.format(str(limit).removesuffix(".0"))


def shown_choice(choice: Any) -> str:
    """Return text as it is, and any other choice as JSON."""
    return choice if isinstance(choice, str) else json.dumps(choice)


def _described_member(form: Form, definitions: Form, in_field: bool) -> str:
    if form.get("properties") == {}:
        return "{}"
    words = described(form, definitions, in_field=in_field)
    return f"{{{words}}}" if form.get("properties") and not in_field else words


def _described_field(name: str, form: Form, definitions: Form, needed: bool) -> str:
    words = _without_article(described(form, definitions, in_field=True))
    if needed:
        return f"{name} ({words})"
    return f"{name} ({words.removesuffix(' or nothing')}, optional)"


def _without_article(words: str) -> str:
    return words.removeprefix("a ")
