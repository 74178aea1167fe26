"""Makes the form of a type, and a stricter copy of a form."""

from __future__ import annotations

import json
from typing import Any

from dura.errors import InvalidValue, raised_by_dura, shown
from dura.forms.parts import (
    Form,
)


def form_of(kind: Any = bool) -> dict[str, Any]:
    """Return the form for answers of a type.

    The type may be `bool`, `Literal["red", "green"]`, a dataclass, `Any`, or any other that can be stored.

    Raises:
        InvalidValue: Values of this type cannot be stored, or it contains itself.
    """
    from dura.values import codec_of  # Imported late, since the monitor and the commands never need it.

    try:
        return codec_of(kind).schema()
    except raised_by_dura(RecursionError):
        raise InvalidValue(
            f"{shown(kind)} is a recursive type, so dura cannot make an input form for it. Ask for its "
            "parts separately."
        ) from None


def closed(form: Form) -> Form:
    """Return a copy of a form that rejects unknown fields, except where it explicitly allows them."""
    return json.loads(json.dumps(form), object_hook=_closed)  # type: ignore[no-any-return]


def _closed(form: dict[str, Any]) -> dict[str, Any]:
    """Make the form of one object refuse unknown fields.

    pydantic would drop an unknown field, and so lose the value of a misspelled name.
    """
    return (
        {"additionalProperties": False} | form
        if form.get("type") == "object" and "properties" in form
        else form
    )
