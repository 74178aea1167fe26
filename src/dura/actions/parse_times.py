"""Reads the times that operators enter for an action."""

import re
from datetime import UTC, datetime

from dura.base.text.display_zone import as_typed, in_zone
from dura.parsing.datetimes import parse_moment
from dura.parsing.durations import parse_duration
from dura.parsing.numbers import AmbiguousError


def read_when(text: str, now: datetime) -> float | datetime:
    """Read a point in time, or else a duration in seconds. A time without a zone is in the zone that is shown."""
    try:
        found = read_moment(text, now)
    except ValueError as not_a_moment:
        try:
            seconds = parse_duration(text, bare_seconds=True)
        except AmbiguousError:
            raise
        except ValueError as error:
            raise ValueError(f"{error}; {not_a_moment}") from error
        if seconds >= (datetime.max.replace(tzinfo=UTC) - now).total_seconds():
            raise ValueError(f"the duration {text!r} is too long") from None
        return float(seconds)
    # The task would start at once, although `9:00` may mean tomorrow, and `1:30` a duration.
    if found < now and re.match(r"\s*\d\d?:\d\d", text):
        raise ValueError(f"the time {text!r} has passed today: add a date, or write a duration such as 1h30m")
    return found


def read_moment(text: str, now: datetime) -> datetime:
    try:
        return as_typed(parse_moment(text, in_zone(now))).astimezone(UTC)
    except OverflowError:
        raise ValueError(f"{text!r} is outside the supported range of dates") from None
