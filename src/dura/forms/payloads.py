"""Checks a payload that a person gives to an event against the types that the waiting tasks expect.

An event is emitted only once, so a payload that no waiting task can read would strand them all. But a type
accepts more than its form describes, such as `true` for an `int`, and a payload that it accepts must never be
rejected. So a payload passes if it fits the form as an answer would, or if the type might accept it
unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from dura.errors import InvalidValue, Unfit, raised_by_dura
from dura.forms import Form, describe, fit_answer
from dura.forms.parts import field_form, item_form
from dura.stored_json.notes import without_notes
from dura.values import codec_of
from dura.values.models import OUTLINE

_SCALARS: Final[dict[str, Any]] = {
    "null": None, "boolean": bool, "integer": int, "number": float, "string": str, "base64": bytes, "date": date,
    "date-time": datetime, "time": time, "seconds": timedelta, "uuid": UUID, "decimal": Decimal,
}  # fmt: skip
"""Maps each `format` and `type` of a form to the Python type that it describes."""


def payload_objection(forms: Iterable[str], payload: Any) -> str | None:
    """Return why a payload fits none of the forms, or None if it may fit one or there are no forms.

    Each form is JSON text.
    """
    objections = []
    for form in forms:
        if (objection := _objection(form, payload)) is None:
            return None
        objections.append(objection)
    return "; or ".join(dict.fromkeys(objections)) or None


def describe_payload(form: str) -> str:
    """Return a short description of the payloads that a form, given as JSON text, accepts."""
    return _for_json(describe(json.loads(form)))


def _objection(text: str, payload: Any) -> str | None:
    try:
        form = json.loads(text)
        if not (_may_read(form, payload) or _may_read(form, without_notes(payload))):
            fit_answer({"properties": {"payload": form}}, {"payload": payload})
    except InvalidValue as error:
        return _for_json(str(error).removesuffix("."))
    except raised_by_dura(
        ValueError, TypeError, AttributeError, LookupError, ArithmeticError, RecursionError
    ):
        pass  # The form is damaged, or the payload too deep to tell.
    return None


def _for_json(words: str) -> str:
    """Reword a message about a typed answer so that it suits a JSON payload: "yes or no" becomes "true or false"."""
    return words.replace("yes or no", "true or false").replace(", not None", ", not null")


def _may_read(form: Form, value: Any) -> bool:
    """Return whether the type behind this form might accept the value unchanged.

    The rules mirror the codecs of `dura.values`.
    """
    form = form.get(OUTLINE, form)
    if "anyOf" in form:
        # A union's value may be tagged with the name of its type, as in `{"$date": ...}`.
        is_tagged = type(value) is dict and len(value) == 1 and next(iter(value)).startswith("$")
        readings = [value, *value.values()] if is_tagged else [value]
        return any(_may_read(member, each) for member in form["anyOf"] for each in readings)
    if "enum" in form:
        return any(type(value) is type(each) and value == each for each in form["enum"])
    kind = form.get("format", form.get("type"))
    if kind == "array":
        return (
            type(value) is list
            and form.get("minItems", 0) <= len(value) <= form.get("maxItems", len(value))
            and all(_may_read(item_form(form, index), item) for index, item in enumerate(value))
        )
    if kind == "object":
        return type(value) is dict and _may_read_fields(form, value)
    try:
        codec_of(_SCALARS.get(kind, Any)).load(value)
    except Unfit:
        return False
    return True


def _may_read_fields(form: Form, value: dict[str, Any]) -> bool:
    if not value.keys() >= set(form.get("required", ())):
        return False
    for name, item in value.items():
        field = field_form(form, name)
        # A class ignores an unknown field, unless one of its own is missing: the name may then be misspelled.
        if field is False and not value.keys() >= form["properties"].keys():
            return False
        if not isinstance(field, bool) and not _may_read(field, item):
            return False
    return True
