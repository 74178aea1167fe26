"""Hides secrets in a form (`dura.forms`). Only its defaults are values: the type of a field named `password` is no secret."""

from __future__ import annotations

import json
from typing import Any

from dura.redaction.rules import Redaction


def hide_in_form(rules: Redaction, text: str) -> str:
    """Return the JSON text of a form without secret defaults; the same object if it has none."""
    try:
        form = json.loads(text)
        hidden = _hidden(rules, form, ())
    except (ValueError, RecursionError):
        return rules.json(text)
    return text if hidden == form else json.dumps(hidden)


def _hidden(rules: Redaction, form: Any, names: tuple[str, ...]) -> Any:
    if isinstance(form, list):
        return [_hidden(rules, part, names) for part in form]
    if not isinstance(form, dict):
        return form
    found = {}
    for keyword, value in form.items():
        if keyword == "default":
            found[keyword] = json.loads(rules.json(json.dumps(value), names))
        elif keyword == "properties" and isinstance(value, dict):
            found[keyword] = {name: _hidden(rules, field, (*names, name)) for name, field in value.items()}
        else:
            found[keyword] = _hidden(rules, value, names)
    return found
