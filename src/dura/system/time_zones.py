"""Converts times to the local time zone, and covers how time zones differ between systems."""

from __future__ import annotations

import os
import sys
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

ZONE_NAMES_ARE_EXACT: Final = sys.platform not in ("win32", "darwin")
"""Whether `ZoneInfo` opens a zone only by its exact name. The file systems of Windows and macOS ignore case."""

_CYCLE: Final = 400
"""Years after which the calendar repeats itself."""


def to_local(moment: datetime) -> datetime:
    """Convert a time to the zone in `TZ`, or else the machine's zone, as `moment.astimezone()` does on Linux."""
    if sys.platform == "win32":
        # The Windows C library would read `Europe/Berlin` as a zone `Eur` with offset 0 and American daylight
        # saving time.
        if (zone := _named(os.environ.get("TZ", ""))) is not None:
            # Converting through UTC normalizes a time that is skipped when the clocks go forward.
            local = moment.replace(tzinfo=moment.tzinfo or zone).astimezone(UTC).astimezone(zone)
            return local.astimezone(timezone(local.utcoffset() or timedelta(0), local.tzname() or ""))
        # Windows only converts the years 1970 to 3000, so shift the date by whole calendar cycles.
        if not 1970 < moment.year < 3000:
            years = 2000 + moment.year % _CYCLE - moment.year
            local = moment.replace(year=moment.year + years).astimezone()
            return local.replace(year=local.year - years)
    return moment.astimezone()


@lru_cache(4)
def _named(name: str) -> tzinfo | None:
    from zoneinfo import ZoneInfo  # Imported lazily, because it is slow to load.

    try:
        return ZoneInfo(name.removeprefix(":")) if name else None
    except (LookupError, OSError, ValueError):
        return None
