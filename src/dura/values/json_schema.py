"""Takes forms apart, puts them into words, and checks that a JSON value fits one.

A form says what may be answered, as a small part of JSON Schema. It is stored with the question, so that
the monitor and the command line can ask and check without the application's code. These keywords count, and
all others are ignored:

- `type`: `boolean`, `integer`, `number`, `string`, `null`, `array`, `object`, or a list of them
- `enum`, `const`: the choices; `x-enum-varnames`: their names
- `format`: `date`, `date-time`, `time`, `duration`, `seconds`, `uuid`, `decimal`, `base64`
- `minimum`, `maximum`, `exclusiveMinimum`, `exclusiveMaximum`, `multipleOf`; `minLength`, `maxLength`, `pattern`
- `items`, `prefixItems`, `minItems`, `maxItems`, `uniqueItems`
- `properties`, `required`, `additionalProperties`, and `default`, `description` and `title` for people
- `anyOf`, `oneOf`, `allOf`, and `$ref` to the nearest `$defs`
- `x-decimal-first`: text that spells a `Decimal` must fit a member of the `anyOf` with that format, if there is one

A form without any of them permits every JSON value.

A `path` names a part of an answer, such as `items[2].price`. It is empty for the whole answer.
"""

import json
import operator
import re
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal, localcontext
from functools import partial
from itertools import permutations
from math import isfinite
from typing import Any, Final
lazy from uuid import UUID

from dura.errors import InvalidValue, raised_by_dura, shown
from dura.parsing.datetimes import parse_moment, parse_time_of_day
from dura.parsing.durations import exact_duration, in_seconds, parse_duration

type Form = Mapping[str, Any]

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

_LIMITS: Final[dict[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minimum": (operator.ge, "{} or more"),
    "maximum": (operator.le, "{} or less"),
    "exclusiveMinimum": (operator.gt, "more than {}"),
    "exclusiveMaximum": (operator.lt, "less than {}"),
    "multipleOf": (lambda value, step: Decimal(str(value)) % Decimal(str(step)) == 0, "a multiple of {}"),
}
"""Maps each keyword that limits a number to its test and to the words that describe the limit."""


_SIZES: Final[dict[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minLength": (operator.ge, "at least {} characters long"),
    "maxLength": (operator.le, "at most {} characters long"),
    "minItems": (operator.ge, "a list of at least {}"),
    "maxItems": (operator.le, "a list of at most {}"),
}

_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "boolean": (bool,), "integer": (int,), "number": (int, float), "string": (str,), "null": (type(None),),
    "array": (list,), "object": (dict,),
}  # fmt: skip

_MAX_QUOTIENT_DIGITS: Final = 80
"""The precision for testing a multiple. The default is too low for a large amount with 18 decimal places."""


_ZONE: Final = r"([-+]\d\d:[\d:]+)\[[\w/+-]+]$"


# --- parts --------------------------------------------------------------------------------------------------


def closed(form: Form) -> Form:
    """Return a copy of a form that rejects unknown fields, except where it explicitly allows them."""
    return json.loads(json.dumps(form), object_hook=_closed)  # type: ignore[no-any-return]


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
    elif len(types := _types_of(form)) > 1:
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


def _types_of(form: Form) -> list[str]:
    """Return the JSON types that a form names."""
    types = form.get("type", [])
    return [types] if isinstance(types, str) else types


def choices_of(form: Form) -> list[Any] | None:
    """Return the only values that a form permits; None if it lists none."""
    return [form["const"]] if "const" in form else form.get("enum")


def _closed(form: dict[str, Any]) -> dict[str, Any]:
    """Make the form of one object refuse unknown fields.

    pydantic would drop an unknown field, and so lose the value of a misspelled name.
    """
    return (
        {"additionalProperties": False} | form
        if form.get("type") == "object" and "properties" in form
        else form
    )


def _lookalikes(any_of: list[Form]) -> dict[str, Form]:
    """Return the classes among a union's members that a value may fit together with another, by their tags.

    A value chooses such a member with its tag, as in `{"$Reject": {"comment": "no receipt"}}`.
    """
    classes = [member for member in _tagged(any_of).items() if "title" in member[1]]
    pairs = [pair for pair in permutations(classes, 2) if _overlap(pair[0][1], pair[1][1])]
    return dict(member for pair in pairs for member in pair)


def _tagged(any_of: list[Form]) -> dict[str, Form]:
    """Return the members of a union that a value can choose with a tag, by their tags."""
    named = [(name, part) for part in any_of if isinstance(part, dict) and (name := _class_name(part))]
    return {
        f"${name}": part
        for (name, part), (_, other) in permutations(named, 2)
        if _json_types(part) & _json_types(other)
    }


def _class_name(form: Form) -> str | None:
    is_text = form.get("type") == "string"
    return form.get("title") or (_TEXT_CLASSES.get(form.get("format", "")) if is_text else None)


def _json_types(form: Form) -> set[object]:
    return {
        *_types_of(form),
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


# --- words --------------------------------------------------------------------------------------------------


def describe(form: Form) -> str:
    """Return a short description of the answers that a form accepts.

    Examples are `yes or no`, `one of: red, green` and `amount (number), note (text, optional)`.
    """
    return _described(form, {})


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


def shown_choice(choice: Any) -> str:
    """Return text as it is, and any other choice as JSON."""
    return choice if isinstance(choice, str) else json.dumps(choice)


def _described(form: Form | bool, definitions: Form, *, in_field: bool = False) -> str:
    """Describe a form. An object inside a field is not described further, since it may contain itself."""
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        alike = _lookalikes(any_of)
        words = [
            f'{{"{tag}": {_described_member(part, definitions, in_field)}}}' for tag, part in alike.items()
        ]
        words += [
            _described(part, definitions, in_field=in_field) for part in any_of if part not in alike.values()
        ]
        return " or ".join(dict.fromkeys(words))
    if choices_of(form) is not None:
        return f"one of: {', '.join(shown_choices(form))}"
    if (fields := form.get("properties")) and not in_field:
        needed = form.get("required", ())
        return ", ".join(_described_field(name, fields[name], definitions, name in needed) for name in fields)
    if parts := form.get("allOf"):
        return _described(parts[0], definitions, in_field=in_field)
    types = _types_of(form)
    kind = _WORDS.get(form.get("format", "")) or " or ".join(_WORDS.get(each, each) for each in types)
    if types == ["array"] and form.get("items"):
        kind += f" ({_without_article(_described(form['items'], definitions, in_field=in_field))})"
    limits = [_limit_in_words(words, form[name]) for name, (_, words) in _LIMITS.items() if name in form]
    return ", ".join([kind or "any JSON value", *limits])


def _limit_in_words(words: str, limit: float) -> str:
    """Insert a limit into a template such as `{} or more`. A whole number is written without a fraction."""
    return words.format(str(limit).removesuffix(".0"))


def _described_member(form: Form, definitions: Form, in_field: bool) -> str:
    if form.get("properties") == {}:
        return "{}"
    words = _described(form, definitions, in_field=in_field)
    return f"{{{words}}}" if form.get("properties") and not in_field else words


def _described_field(name: str, form: Form, definitions: Form, needed: bool) -> str:
    words = _without_article(_described(form, definitions, in_field=True))
    if needed:
        return f"{name} ({words})"
    return f"{name} ({words.removesuffix(' or nothing')}, optional)"


def _without_article(words: str) -> str:
    return words.removeprefix("a ")


# --- checks -------------------------------------------------------------------------------------------------


class MisfitError(Exception):
    """A part of an answer does not fit its form. `depth` says how deep inside the answer that part is."""

    def __init__(self, text: str, depth: int) -> None:
        super().__init__(text)
        self.depth = depth


def check_answer(form: Form, value: Any) -> None:
    """Check that an answer, as a JSON value, fits a form.

    Raises:
        InvalidValue: The answer does not fit. The message names the field, what was given and what is wanted.
    """
    try:
        check_value(form, value, "", {})
    except MisfitError as problem:
        raise InvalidValue(str(problem)) from None


def misfit(form: Form, value: Any, path: str, definitions: Form, wanted: str | None = None) -> MisfitError:
    """Return the error for a value that does not fit its form. `wanted` overrides the description of the form."""
    if wanted is None:
        wanted = _described(form, definitions)
        if resolved(form, definitions)[0].get("properties"):
            wanted = f"an object with {wanted}"
    return MisfitError(f"{path or 'the answer'} must be {wanted}, not {shown(value)}", depth_of(path))


def depth_of(path: str) -> int:
    """Count the fields and indexes in a path."""
    return len(re.findall(r"[.\[]", path)) + bool(path)


def check_value(form: Form | bool, value: Any, path: str, definitions: Form) -> None:
    """Raise `MisfitError` unless the value fits the form."""
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        _check_any(form, any_of, value, path, definitions)
    for part in form.get("allOf", ()):
        check_value(part, value, path, definitions)
    choices = choices_of(form)
    if choices is not None and not any(type(value) is type(each) and value == each for each in choices):
        raise misfit(form, value, path, definitions)
    types = _types_of(form)
    if types and not any(type(value) in _TYPES.get(each, (type(value),)) for each in types):
        raise misfit(form, value, path, definitions)
    if type(value) is str:
        _check_text(form, value, path, definitions)
    elif type(value) in (int, float):
        if not isfinite(value):
            raise misfit(form, value, path, definitions, "a finite number")
        _check_limits(form, _LIMITS, value, value, path)
    elif type(value) is list:
        _check_limits(form, _SIZES, len(value), value, path)
        _check_items(form, value, path, definitions)
    elif type(value) is dict:
        _check_fields(form, value, path, definitions)


def _check_any(form: Form, any_of: list[Form], value: Any, path: str, definitions: Form) -> None:
    if form.get("x-decimal-first") and type(value) is str:
        # The task will read such text as a Decimal, so a member `str` must not let it evade the bounds.
        with suppress(ArithmeticError):
            if str(Decimal(value)) == value:
                any_of = [part for part in any_of if part.get("format") == "decimal"] or any_of
    problems = []
    for part in any_of:
        try:
            return check_value(part, value, path, definitions)
        except MisfitError as problem:
            problems.append(problem)
    for tag, part in _tagged(any_of).items():
        if type(value) is dict and value.keys() == {tag}:
            return check_value(part, value[tag], path, definitions)
    # Report the deepest problem, which most likely comes from the alternative that the user meant.
    raise max(misfit(form, value, path, definitions), *problems, key=lambda problem: problem.depth)


def _check_text(form: Form, value: str, path: str, definitions: Form) -> None:
    _check_limits(form, _SIZES, len(value), value, path)
    try:
        read = STORED.get(form.get("format", ""), str)(value)
    except raised_by_dura(ValueError, ArithmeticError):
        raise misfit(form, value, path, definitions) from None
    if isinstance(read, Decimal):
        _check_limits(form, _LIMITS, read, value, path)
    # Skip a pattern in another language's regex syntax. Python would misread a class such as `[[:alpha:]]`.
    if (pattern := form.get("pattern")) and "[:" not in pattern:
        with suppress(re.error):
            if not re.search(pattern, value):
                raise misfit(form, value, path, definitions, f"text that matches {pattern}")


def _check_limits(form: Form, limits: Form, size: Any, value: Any, path: str) -> None:
    for name, (holds, words) in limits.items():
        if name in form and not _is_within(form, holds, size, form[name]):
            raise misfit(form, value, path, {}, _limit_in_words(words, form[name]))


def _is_within(form: Form, holds: Callable[[Any, Any], bool], size: Any, limit: Any) -> bool:
    if form.get("format") == "decimal":
        # Compare the numbers as they were written: the float 0.01 is a little more than 0.01.
        size, limit = Decimal(str(size)), Decimal(str(limit))
    try:
        with localcontext(prec=_MAX_QUOTIENT_DIGITS):
            return holds(size, limit)
    except raised_by_dura(ArithmeticError):  # The number has too many digits to be tested as a multiple.
        return False


def _check_items(form: Form, value: list[Any], path: str, definitions: Form) -> None:
    if form.get("uniqueItems") and len(set(map(json.dumps, value))) < len(value):
        raise misfit(form, value, path, definitions, "a list without repetitions")
    for index, item in enumerate(value):
        check_value(item_form(form, index), item, f"{path or 'answer'}[{index}]", definitions)


def _check_fields(form: Form, value: Mapping[str, Any], path: str, definitions: Form) -> None:
    fields, others = form.get("properties", {}), form.get("additionalProperties", True)
    begin = path and f"{path}."
    for name in form.get("required", ()):
        if name not in value:
            wanted = _described(fields.get(name, True), definitions)
            raise MisfitError(f"{begin}{name} is missing. It must be {wanted}.", begin.count(".") + 1)
    for name, item in value.items():
        if name not in fields and others is False:
            known = ", ".join(fields)
            raise MisfitError(f"{begin}{name} is not one of the fields: {known}", begin.count(".") + 1)
        field = fields.get(name, others)
        # A field's default need not be within the field's limits, as in pydantic.
        if not (isinstance(field, dict) and "default" in field and repr(field["default"]) == repr(item)):
            check_value(field, item, f"{begin}{name}", definitions)


def _agreed[T](iso: Callable[[str], T], parse: Callable[[str], T]) -> Callable[[str], T]:
    """Return a parser that accepts a text only if Python's ISO parser and dura's own parser agree on its value.

    On its own, Python would read `14.30` as 14:00:00.3.
    """

    def read(text: str) -> T:
        if (value := iso(text)) != parse(text):
            raise ValueError
        return value

    return read


def _read_decimal(text: str) -> Decimal:
    value = Decimal(text)
    if not value.is_finite():
        raise ValueError
    return value


def _read_uuid(text: str) -> None:
    UUID(text)


def _read_duration(text: str) -> None:
    """Raise ValueError unless the text is a duration that pydantic reads: ISO 8601, or the `H:MM:SS` style."""
    if re.fullmatch(r"[-+]?(P.*|.*:\d\d:.*)", text) is None:
        raise ValueError
    parse_duration(text.lstrip("-+"))


STORED: Final[dict[str, Callable[[str], object]]] = {
    "date": date.fromisoformat,
    # The name of a zone may follow in brackets.
    "date-time": lambda text: _agreed(datetime.fromisoformat, parse_moment)(re.sub(_ZONE, r"\1", text)),
    "time": _agreed(time.fromisoformat, parse_time_of_day),
    "decimal": _read_decimal,
    "duration": _read_duration,
    "uuid": _read_uuid,
    "base64": partial(b64decode, validate=True),
}
"""Maps each format to a function that checks its stored spelling, and raises an error for any other text."""
