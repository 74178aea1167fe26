"""Preserves all digits of a JSON number that a user typed for a `Decimal`, which a float would round."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from dura.forms.parts import Form, alternatives, field_form, item_form, resolved
from dura.stored_json.bounds import with_deep_stack

_LONG: Final = re.compile(r"[\d.]{16}")
"""Matches a number that may be too long for a float, which is only exact up to 15 digits."""


def with_all_digits(form: Form, value: Any, text: str) -> Any:
    """Return `value`, which was read from the JSON `text`, with a string for each `Decimal` that has lost digits."""
    if not _LONG.search(text):
        return value
    spelled = with_deep_stack(lambda: json.loads(text.removeprefix("\ufeff"), parse_float=str))
    return with_deep_stack(_restored, [form], value, spelled, {})


def _restored(forms: Sequence[Form | bool], value: Any, spelled: Any, definitions: Form) -> Any:
    for form in forms:
        definitions = resolved(form, definitions)[1]
    simple = [each for form in forms for each in alternatives(form, definitions)]
    if type(value) is float:
        is_decimal = any(each.get("format") == "decimal" for each in simple)
        return spelled if is_decimal and Decimal(spelled) != Decimal(repr(value)) else value
    if type(value) is list:
        lists = [each for each in simple if each.get("type") == "array"]
        return [
            _restored([item_form(each, index) for each in lists], item, spelled[index], definitions)
            for index, item in enumerate(value)
        ]
    if type(value) is dict:
        objects = [each for each in simple if each.get("type") == "object"]
        return {
            name: _restored([field_form(each, name) for each in objects], item, spelled[name], definitions)
            for name, item in value.items()
        }
    return value
