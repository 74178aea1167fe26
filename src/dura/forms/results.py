"""Checks a step result that an operator enters manually."""

from __future__ import annotations

from typing import Any

from dura.forms import Form, closed, fit_answer
from dura.stored_json.notes import without_notes


def fit_result(form: Form, value: Any) -> Any:
    """Check a manually entered step result like `fit_answer`, and return it as it is stored.

    Raises:
        InvalidValue: The value does not fit the form, or has a field that the form does not name.
    """
    return fit_answer({"properties": {"result": closed(form)}}, {"result": without_notes(value)})["result"]
