"""The check of a result that a person gives to a step."""

from __future__ import annotations

from typing import Any

from dura.forms import Form, closed, fit_answer
from dura.stored_json.notes import without_notes


def fit_result(form: Form, value: Any) -> Any:
    """`fit_answer` for the result of a step. Fields that the form does not name are refused.

    Raises:
        InvalidValue: It does not fit the form.
    """
    return fit_answer({"properties": {"result": closed(form)}}, {"result": without_notes(value)})["result"]
