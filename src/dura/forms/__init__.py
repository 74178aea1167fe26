"""Forms for questions to people, and the check of their answers.

A form says what may be answered, as a small part of JSON Schema. It is stored with the question, so that the monitor and the command
line can ask and check without the application's code. These keywords count, and all others are ignored:

- `type`: `boolean`, `integer`, `number`, `string`, `null`, `array`, `object`, or a list of them
- `enum`, `const`: the choices; `x-enum-varnames`: their names
- `format`: `date`, `date-time`, `time`, `duration`, `seconds`, `uuid`, `decimal`, `base64`
- `minimum`, `maximum`, `exclusiveMinimum`, `exclusiveMaximum`, `multipleOf`; `minLength`, `maxLength`, `pattern`
- `items`, `prefixItems`, `minItems`, `maxItems`, `uniqueItems`
- `properties`, `required`, `additionalProperties`, and `default`, `description` and `title` for people
- `anyOf`, `oneOf`, `allOf`, and `$ref` to the nearest `$defs`

A form without any of them permits every JSON value.
"""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from itertools import product
from math import isfinite
from typing import Any, Final

from dura.errors import InvalidValue, raised_by_dura, shown
from dura.forms.formats import MIDNIGHT, STORED, TYPED
from dura.forms.long_fractions import with_all_digits
from dura.forms.parts import alternatives, choices_of, field_form, item_form, resolved, types_of
from dura.stored_json.typed_json import InvalidJson, read_json
from dura.text.booleans import parse_boolean
from dura.text.durations import exact_duration, in_seconds
from dura.text.numbers import ReadingError, parse_integer, parse_number

Form = Mapping[str, Any]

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

_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "boolean": (bool,), "integer": (int,), "number": (int, float), "string": (str,), "null": (type(None),),
    "array": (list,), "object": (dict,),
}  # fmt: skip

_NAMES: Final = "x-enum-varnames"

_LIMITS: Final[dict[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minimum": (operator.ge, "{} or more"),
    "maximum": (operator.le, "{} or less"),
    "exclusiveMinimum": (operator.gt, "more than {}"),
    "exclusiveMaximum": (operator.lt, "less than {}"),
    "multipleOf": (lambda value, step: Decimal(str(value)) % Decimal(str(step)) == 0, "a multiple of {}"),
}

_SIZES: Final[dict[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minLength": (operator.ge, "at least {} characters long"),
    "maxLength": (operator.le, "at most {} characters long"),
    "minItems": (operator.ge, "a list of at least {}"),
    "maxItems": (operator.le, "a list of at most {}"),
}


def form_of(kind: Any = bool) -> dict[str, Any]:
    """Return the form for answers of a type: `bool`, `Literal["red", "green"]`, a dataclass, `Any`, and all others that can be stored.

    Raises:
        InvalidValue: Values of this type cannot be stored, or it contains itself.
    """
    from dura.values import codec_of  # The monitor and the commands only need the other functions.

    try:
        return codec_of(kind).schema()
    except raised_by_dura(RecursionError):
        raise InvalidValue(
            f"{shown(kind)} contains itself, so there is no form for it. Ask for its parts."
        ) from None


def check_answer(form: Form, value: Any) -> None:
    """Check that an answer, as a JSON value, fits a form.

    Raises:
        InvalidValue: It does not. The message names the field, what was given and what is wanted.
    """
    try:
        _check(form, value, "", {})
    except _ProblemError as problem:
        raise InvalidValue(str(problem)) from None


def read_answer(form: Form, text: str) -> Any:
    """Read what somebody has typed: `yes`, a number, a choice, a date, text without quotes, or JSON for lists and objects.

    Raises:
        InvalidValue: It does not fit the form. The message says what is wanted.
    """
    return answer_reader(form)(text)


def answer_reader(form: Form) -> Callable[[str], Any]:
    """Return `read_answer` for one form, which is faster for many texts."""
    form = closed(form)
    return partial(_read_answer, form, sorted(_readings(form, {}), key=_rank))


def fit_answer(form: Form, value: Any) -> Any:
    """Check an answer that is a JSON value, and return it as it is stored: with `09:30:00` for `9:30`, and 1 for the name of that choice.

    Raises:
        InvalidValue: It does not fit the form. The message names the field, what was given and what is wanted.
    """
    try:
        return _fitted(form, value, "", {})
    except _ProblemError as problem:
        raise InvalidValue(str(problem)) from None


def closed(form: Form) -> Form:
    """Return a form that refuses the fields that it does not name, unless it allows them expressly."""
    return json.loads(json.dumps(form), object_hook=_closed)  # type: ignore[no-any-return]


def shown_choices(form: Form) -> dict[str, Any]:
    """Return the choices by what people see of them: text as it is, other values by their names if they have any."""
    choices = choices_of(form) or []
    if _NAMES in form and not all(isinstance(choice, str) for choice in choices):
        return dict(zip(form[_NAMES], choices, strict=False))
    return {_shown_choice(choice): choice for choice in choices}


def shown_answer(form: Form, value: Any) -> str:
    """Write an answer as people would type it, so that they can check how theirs was read."""
    for simple in alternatives(form, {}):
        for name, choice in shown_choices(simple).items():
            if type(choice) is type(value) and choice == value:
                return name
        if simple.get("format") in ("seconds", "duration") and value is not None:
            with suppress(ValueError):
                return exact_duration(in_seconds(value))
    return ("yes" if value else "no") if isinstance(value, bool) else _shown_choice(value)


def describe(form: Form) -> str:
    """Say in a few words what is wanted: `yes or no`, `one of: red, green`, `amount (number), note (text, optional)`."""
    return _described(form, {})


class _ProblemError(Exception):
    """What is wrong with an answer, and at which depth."""

    def __init__(self, text: str, depth: int) -> None:
        super().__init__(text)
        self.depth = depth


def _wrong(form: Form, value: Any, place: str, definitions: Form, wanted: str | None = None) -> _ProblemError:
    if wanted is None:
        wanted = _described(form, definitions)
        if resolved(form, definitions)[0].get("properties"):
            wanted = f"an object with {wanted}"
    return _ProblemError(f"{place or 'the answer'} must be {wanted}, not {shown(value)}", _depth(place))


def _depth(place: str) -> int:
    return len(re.findall(r"[.\[]", place)) + bool(place)


# --- checking --------------------------------------------------------------------------------------------------------


def _check(form: Form | bool, value: Any, place: str, definitions: Form) -> None:
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        _check_any(form, any_of, value, place, definitions)
    for part in form.get("allOf", ()):
        _check(part, value, place, definitions)
    choices = choices_of(form)
    if choices is not None and not any(type(value) is type(each) and value == each for each in choices):
        raise _wrong(form, value, place, definitions)
    types = types_of(form)
    if types and not any(type(value) in _TYPES.get(each, (type(value),)) for each in types):
        raise _wrong(form, value, place, definitions)
    if type(value) is str:
        _check_text(form, value, place, definitions)
    elif type(value) in (int, float):
        if not isfinite(value):
            raise _wrong(form, value, place, definitions, "a finite number")
        _check_limits(form, _LIMITS, value, value, place)
    elif type(value) is list:
        _check_limits(form, _SIZES, len(value), value, place)
        _check_items(form, value, place, definitions)
    elif type(value) is dict:
        _check_fields(form, value, place, definitions)


def _check_any(form: Form, any_of: list[Form], value: Any, place: str, definitions: Form) -> None:
    problems = []
    for part in any_of:
        try:
            return _check(part, value, place, definitions)
        except _ProblemError as problem:
            problems.append(problem)
    # A problem deeper inside the answer comes from the alternative that was meant.
    raise max(_wrong(form, value, place, definitions), *problems, key=lambda problem: problem.depth)


def _check_text(form: Form, value: str, place: str, definitions: Form) -> None:
    _check_limits(form, _SIZES, len(value), value, place)
    try:
        read = STORED.get(form.get("format", ""), str)(value)
    except raised_by_dura(ValueError, ArithmeticError):
        raise _wrong(form, value, place, definitions) from None
    if isinstance(read, Decimal):
        _check_limits(form, _LIMITS, read, value, place)
    if pattern := form.get("pattern"):
        with suppress(re.error):  # Other languages have other patterns.
            if not re.search(pattern, value):
                raise _wrong(form, value, place, definitions, f"text that matches {pattern}")


def _check_limits(form: Form, limits: Form, size: Any, value: Any, place: str) -> None:
    for name, (holds, words) in limits.items():
        if name in form and not holds(size, form[name]):
            raise _wrong(form, value, place, {}, _limit(words, form[name]))


def _check_items(form: Form, value: list[Any], place: str, definitions: Form) -> None:
    if form.get("uniqueItems") and len(set(map(json.dumps, value))) < len(value):
        raise _wrong(form, value, place, definitions, "a list without repetitions")
    for index, item in enumerate(value):
        _check(item_form(form, index), item, f"{place or 'answer'}[{index}]", definitions)


def _check_fields(form: Form, value: Mapping[str, Any], place: str, definitions: Form) -> None:
    fields, others = form.get("properties", {}), form.get("additionalProperties", True)
    begin = place and f"{place}."
    for name in form.get("required", ()):
        if name not in value:
            wanted = _described(fields.get(name, True), definitions)
            raise _ProblemError(f"{begin}{name} is missing. It must be {wanted}.", begin.count(".") + 1)
    for name, item in value.items():
        if name not in fields and others is False:
            known = ", ".join(fields)
            raise _ProblemError(f"{begin}{name} is not one of the fields: {known}", begin.count(".") + 1)
        _check(fields.get(name, others), item, f"{begin}{name}", definitions)


# --- reading ---------------------------------------------------------------------------------------------------------


def _read_answer(form: Form, readings: list[Form], text: str) -> Any:
    wrong: _ProblemError | None = None
    # Exact spellings come first, so that `2.0` stays text where an integer or text is wanted.
    for read, simple in product((_read, _read_spelling), readings):
        try:
            value = read(simple, text)
            if type(value) in (list, dict) and choices_of(simple) is None:
                value = with_all_digits(form, value, text.strip())
            return _fitted(form, value, "", {})
        except _ProblemError as problem:
            if problem.depth > (wrong.depth if wrong else 0):
                wrong = problem
        except raised_by_dura(ValueError, ArithmeticError, RecursionError) as error:
            is_json = isinstance(error, InvalidJson) and text.lstrip().startswith(("{", "["))
            if is_json and not (wrong and wrong.depth):
                wrong = _ProblemError(f"the answer cannot be read as JSON: {error}", 0)
            elif isinstance(error, ReadingError) and read is _read_spelling:
                raise InvalidValue(str(error)) from None
    raise InvalidValue(str(wrong or _wrong(form, text, "", {})))


def _closed(form: dict[str, Any]) -> dict[str, Any]:
    """Refuse unknown fields. pydantic would drop them, and with them the value behind a misspelled name."""
    return (
        {"additionalProperties": False} | form
        if form.get("type") == "object" and "properties" in form
        else form
    )


def _fitted(form: Form | bool, value: Any, place: str, definitions: Form) -> Any:
    """Check a JSON value. Where it does not fit, read its texts as the booleans, numbers, times, durations and names that the form wants."""
    form, definitions = resolved(form, definitions)
    try:
        _check(form, value, place, definitions)
    except _ProblemError as problem:
        wrong = problem
    else:
        return value
    for simple in _readings(form, definitions):
        try:
            changed = _respelled(simple, value, place, definitions)
            _check(form, changed, place, definitions)
        except _ProblemError as problem:
            if problem.depth > _depth(place):  # It is what remains wrong with the parts.
                wrong = problem
        except ReadingError as error:
            raise _ProblemError(f"{place and f'{place}: '}{error}", _depth(place)) from None
        except raised_by_dura(ValueError, ArithmeticError):
            continue
        else:
            return changed
    raise wrong


def _respelled(form: Form, value: Any, place: str, definitions: Form) -> Any:
    if type(value) in (str, int, float) and _takes_boolean(form):
        return parse_boolean(str(value))
    if type(value) is str and (
        _NAMES in form or form.get("format") in TYPED or form.get("type") in ("integer", "number")
    ):
        return _read_spelling(form, value)
    if type(value) is float and form.get("type") == "integer" and value.is_integer() and abs(value) < 2**53:
        return int(value)  # pandas writes whole numbers like this if their column has gaps.
    if type(value) is list:
        return [
            _fitted(item_form(form, index), item, f"{place or 'answer'}[{index}]", definitions)
            for index, item in enumerate(value)
        ]
    if type(value) is dict:
        return {
            name: _fitted(field_form(form, name), item, f"{place and f'{place}.'}{name}", definitions)
            for name, item in value.items()
        }
    return value


def _readings(form: Form, definitions: Form) -> list[Form]:
    """Return the alternatives of a form. `1` is a boolean, and a time at midnight a date, only if no other one takes it."""
    found = sorted(alternatives(form, definitions), key=_takes_boolean)
    return found + [{"type": "string", "format": MIDNIGHT} for each in found if each.get("format") == "date"]


def _takes_boolean(form: Form) -> bool:
    return form.get("type") == "boolean" or (
        _NAMES not in form and any(type(choice) is bool for choice in choices_of(form) or ())
    )


def _rank(form: Form) -> int:
    """Order alternatives: those that accept only certain texts first, those that accept any text last."""
    if choices_of(form) is not None or "format" in form or "pattern" in form:
        return 0
    # A number comes before an integer, since `1,234` is ambiguous if it may have a fraction.
    return {"integer": 2, "boolean": 3, "string": 4}.get(form.get("type", ""), 1)


def _read(form: Form, text: str) -> Any:
    """Read text as a value of one type. Raise an error if it is none."""
    choices = choices_of(form)
    bare = text.strip()
    if choices is not None:
        return _chosen({_shown_choice(choice): choice for choice in choices}, bare)
    match form.get("type"):
        case "null" if bare.lower() in ("", "null", "none"):
            return None
        case "boolean":
            return parse_boolean(bare, exact=True)
        case "integer":
            return int(bare)
        case "number":
            return float(bare) if set(bare) & set(".eE") else int(bare)
        case "string" if form.get("format") in STORED:
            value = STORED[form["format"]](bare)
            return value.isoformat() if isinstance(value, date | datetime | time) else bare
        case "string":
            return text
        case _:
            return read_json(bare)


def _read_spelling(form: Form, text: str) -> Any:
    """`_read` for the other ways to write a value."""
    bare = text.strip()
    if _NAMES in form:
        names = dict(zip(form[_NAMES], choices_of(form) or (), strict=False))
        return _chosen(names, bare.removeprefix(f"{form.get('title')}."))
    if form.get("format") in TYPED:
        return TYPED[form["format"]](bare)
    if _takes_boolean(form):
        return parse_boolean(bare)
    match form.get("type"):
        case "integer":
            return parse_integer(bare)
        case "number":
            number = parse_number(bare)
            return float(number) if number.as_tuple().exponent else int(number)
        case _:
            return _read(form, text)


def _chosen(names: Mapping[str, Any], text: str) -> Any:
    if text in names:
        return names[text]
    found = [choice for name, choice in names.items() if name.lower() == text.lower()]
    if len(found) != 1:
        raise ValueError
    return found[0]


# --- describing ------------------------------------------------------------------------------------------------------


def _described(form: Form | bool, definitions: Form, *, in_field: bool = False) -> str:
    """Describe a form. In a field, objects are not described again, since they may contain themselves."""
    form, definitions = resolved(form, definitions)
    if any_of := form.get("anyOf") or form.get("oneOf"):
        return " or ".join(dict.fromkeys(_described(part, definitions, in_field=in_field) for part in any_of))
    if choices_of(form) is not None:
        return f"one of: {', '.join(shown_choices(form))}"
    if (fields := form.get("properties")) and not in_field:
        needed = form.get("required", ())
        return ", ".join(_described_field(name, fields[name], definitions, name in needed) for name in fields)
    if parts := form.get("allOf"):
        return _described(parts[0], definitions, in_field=in_field)
    types = types_of(form)
    kind = _WORDS.get(form.get("format", "")) or " or ".join(_WORDS.get(each, each) for each in types)
    if types == ["array"] and form.get("items"):
        kind += f" ({_without_article(_described(form['items'], definitions, in_field=in_field))})"
    limits = [_limit(words, form[name]) for name, (_, words) in _LIMITS.items() if name in form]
    return ", ".join([kind or "any JSON value", *limits])


def _described_field(name: str, form: Form, definitions: Form, needed: bool) -> str:
    words = _without_article(_described(form, definitions, in_field=True))
    if needed:
        return f"{name} ({words})"
    return f"{name} ({words.removesuffix(' or nothing')}, optional)"


def _limit(words: str, limit: float) -> str:
    return words.format(str(limit).removesuffix(".0"))


def _without_article(words: str) -> str:
    return words.removeprefix("a ")


def _shown_choice(choice: Any) -> str:
    return choice if isinstance(choice, str) else json.dumps(choice)
