"""Converts times to the local time zone, and covers how time zones differ between systems."""

import os
import sys
from datetime import UTC, datetime, timedelta, timezone
from typing import Final

from dura.parsing.time_zones import find_zone

ZONE_NAMES_ARE_EXACT: Final = sys.platform not in ("win32", "darwin")
"""Whether `ZoneInfo` opens a zone only by its exact name. The file systems of Windows and macOS ignore case."""

_CYCLE: Final = 400
"""Years after which the calendar repeats itself."""


def to_local(moment: datetime) -> datetime:
    """Convert a time to the zone in `TZ`, or else the machine's zone, as `moment.astimezone()` does on Linux."""
    if sys.platform == "win32":
        # The Windows C library would read `Europe/Berlin` as a zone `Eur` with offset 0 and American daylight
        # saving time.
        name = os.environ.get("TZ")
        if name and (zone := find_zone(name.removeprefix(":"))):
            # Converting through UTC normalizes a time that is skipped when the clocks go forward.
            local = moment.replace(tzinfo=moment.tzinfo or zone).astimezone(UTC).astimezone(zone)
            return local.astimezone(timezone(local.utcoffset() or timedelta(0), local.tzname() or ""))
        # Windows only converts the years 1970 to 3000, so shift the date by whole calendar cycles.
        if not 1970 < moment.year < 3000:
            years = 2000 + moment.year % _CYCLE - moment.year
            local = moment.replace(year=moment.year + years).astimezone()
            return local.replace(year=local.year - years)
    return moment.astimezone()
