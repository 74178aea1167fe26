"""Parsers for each value of a form's `format` keyword: strict for stored answers, lenient for typed ones."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final, TypeVar

from dura.base.durations import parse_duration
from dura.base.moments import parse_date, parse_moment, parse_time_of_day
from dura.base.numbers import parse_number

T = TypeVar("T")

MIDNIGHT: Final = "date at midnight"
"""An internal pseudo-format for a `date` that is followed by 00:00, as pandas and spreadsheets write it."""

_ZONE: Final = r"([-+]\d\d:[\d:]+)\[[\w/+-]+]$"


def _agreed(iso: Callable[[str], T], parse: Callable[[str], T]) -> Callable[[str], T]:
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
    from uuid import UUID  # Slow to import.

    UUID(text)


def _read_base64(text: str) -> None:
    from base64 import b64decode

    b64decode(text, validate=True)


def _read_duration(text: str) -> None:
    """Raise ValueError unless the text is a duration that pydantic reads: ISO 8601, or the `H:MM:SS` style."""
    if re.fullmatch(r"[-+]?(P.*|.*:\d\d:.*)", text) is None:
        raise ValueError
    parse_duration(text.lstrip("-+"))


def _day_of_midnight(text: str) -> str:
    moment = parse_moment(text)
    if moment.time() != time():
        raise ValueError
    return moment.date().isoformat()


def _seconds(text: str) -> float:
    return parse_duration(text, bare_seconds=True)


STORED: Final[dict[str, Callable[[str], object]]] = {
    "date": date.fromisoformat,
    # The name of a zone may follow in brackets.
    "date-time": lambda text: _agreed(datetime.fromisoformat, parse_moment)(re.sub(_ZONE, r"\1", text)),
    "time": _agreed(time.fromisoformat, parse_time_of_day),
    "decimal": _read_decimal,
    "duration": _read_duration,
    "uuid": _read_uuid,
    "base64": _read_base64,
}
"""Maps each format to a function that checks its stored spelling, and raises an error for any other text."""

TYPED: Final[dict[str, Callable[[str], Any]]] = {
    "date": lambda text: parse_date(text).isoformat(),
    MIDNIGHT: _day_of_midnight,
    "date-time": lambda text: parse_moment(text).isoformat(),
    "time": lambda text: parse_time_of_day(text).isoformat(),
    "decimal": lambda text: str(parse_number(text)),
    "duration": lambda text: f"PT{_seconds(text):f}S",
    "seconds": _seconds,
}
"""Maps each format to a function that converts typed text to the stored value, or raises ValueError."""
