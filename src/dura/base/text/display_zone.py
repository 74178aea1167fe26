"""Formats times in the display zone, which is UTC unless `show_local` has selected the machine's zone.

Each time gets the offset that applied at that moment, so times on both sides of a daylight saving change are
right.
"""

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from dura.base.system.local_time import to_local

_ABBREVIATION: Final = re.compile(r"(?!UTC|GMT)([A-Z]{3,5}|ChST)")
"""Matches a real zone abbreviation such as `CEST`, which many zones lack.

`UTC` and `GMT` are excluded, because `TZ=UTC+2` creates a zone that calls itself UTC but has an offset.
"""

_is_local = False


def show_local(local: bool) -> None:
    """Show times in the machine's zone from now on, or in UTC. This applies to all threads."""
    global _is_local
    _is_local = local


def is_local() -> bool:
    """Whether times are shown in the machine's zone."""
    return _is_local


def in_zone(moment: datetime) -> datetime:
    """Convert a datetime to the display zone. It is not converted if the result would be out of range."""
    moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    with suppress(OverflowError, ValueError, OSError):
        return to_local(moment) if _is_local else moment.astimezone(UTC)
    return moment


def zone(moment: datetime) -> str:
    """The name of the zone in which a moment is shown: `UTC`, `CEST`, `UTC+05:45`."""
    shown = in_zone(moment)
    if _ABBREVIATION.fullmatch(name := shown.tzname() or ""):
        return name
    offset = f"{shown:%z}"
    return f"UTC{offset[:3]}:{offset[3:5]}".removesuffix(":00") if shown.utcoffset() else "UTC"


def time_of_day(moment: datetime, *, seconds: bool = True) -> str:
    """Format a time of day in the display zone, such as `14:30:05 CET`."""
    return f"{in_zone(moment):{'%H:%M:%S' if seconds else '%H:%M'}} {zone(moment)}"


def date_and_time(moment: datetime) -> str:
    """Format a date and time in the display zone, such as `2026-01-31 14:30:05 CET`."""
    return f"{in_zone(moment):%Y-%m-%d %H:%M:%S} {zone(moment)}"


def as_typed(moment: datetime) -> datetime:
    """Return a datetime that a user typed as an aware datetime. A naive one is taken to be in the display zone.

    Raises:
        ValueError: A daylight saving change skips or repeats that time, or it is out of range.
    """
    if moment.tzinfo is not None or not _is_local:
        return moment.replace(tzinfo=moment.tzinfo or UTC)
    try:
        first, second = (to_local(moment.replace(fold=fold)) for fold in (0, 1))
    except OverflowError, ValueError, OSError:
        raise ValueError(f"{moment} is outside the supported range of dates") from None
    if first.replace(tzinfo=None) != moment or second.replace(tzinfo=None) != moment:
        raise ValueError(f"{moment} does not exist in this time zone, because a clock change skips it")
    if first != second:
        raise ValueError(f"{moment} can mean {first} or {second}: write the one that you mean")
    return first
