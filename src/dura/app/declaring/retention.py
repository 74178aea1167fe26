"""Validates retention options, which say how long ended tasks are kept in the store."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final

from dura.base.checks import seconds_of
from dura.base.durations import Duration
from dura.errors import InvalidValue, shown

_MIN_UNITLESS_SECONDS: Final = 3600
"""Smallest retention in seconds that is accepted without a unit. A smaller number was probably meant as days."""

MAX_RETENTION: Final = timedelta(days=365_000)


def checked_retention(retention: Duration | None, what: str, without: str) -> timedelta | None:
    """Validate a retention and return it as a `timedelta`, or None if it is not set.

    Args:
        retention: The value that the user gave.
        what: The option's name, for error messages.
        without: A phrase for error messages that says what None does for this option.
    """
    if retention is None:
        return None
    seconds = seconds_of(retention, what)
    has_unit = isinstance(retention, timedelta) or (
        isinstance(retention, str) and re.search(r"[^\W\d]|:", retention)
    )
    if seconds <= 0:
        raise InvalidValue(f"{what} must be more than 0, not {shown(retention)}. None {without}.")
    if seconds < _MIN_UNITLESS_SECONDS and not has_unit:
        raise InvalidValue(
            f"{what}={shown(retention)} would keep tasks for only {seconds:g} seconds. Give it a unit: "
            f"'{seconds:g}d' for days, or '{seconds:g}s'."
        )
    return timedelta(seconds=min(seconds, MAX_RETENTION.total_seconds()))
