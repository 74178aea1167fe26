"""Converts datetimes and times to ISO 8601 text and back, with suffixes for the zone's name and `fold`.

dura always writes seconds, so text without them was typed by a person. Such text goes to dura's own parser,
because Python would read `14.30` as 14:00:00.3.
"""

from __future__ import annotations

import re
from datetime import datetime, time, timezone
from typing import Final, TypeVar

from dura.base.moments import parse_moment, parse_time_of_day
from dura.stored_json.notes import split_tags, with_tags
from dura.values.codecs import WrongTypeError

T = TypeVar("T", datetime, time)

_NO_NAME: Final = re.compile(r"(UTC)?([-+][\d:.]+)?|.*].*")
"""Matches zone names that are not stored, because they only repeat the offset or contain a `]`."""


def write_datetime(value: datetime) -> str:
    """Format a datetime with its zone's name, as in RFC 9557. The offset alone is not enough for date arithmetic."""
    key = getattr(value.tzinfo, "key", None)  # Only a ZoneInfo has a `key`.
    if not key:
        return _tagged(value)
    text = f"{value.isoformat()}[{key}]"
    offset_tells = not value.fold or value.replace(fold=0).utcoffset() != value.utcoffset()
    return text if offset_tells else with_tags(text, {"fold": "1"})


def read_datetime(text: str) -> datetime:
    """Read an ISO 8601 time, which may end with the name of its zone: `[Europe/Berlin]`."""
    text, tags = split_tags(text)
    text, _, key = text.partition("[")
    value = datetime.fromisoformat(text) if text[13:17:3] == "::" else parse_moment(text)
    if key:
        from zoneinfo import ZoneInfo  # Slow to import, and rarely needed.

        value = _in_zone(value, value.replace(tzinfo=ZoneInfo(key.removesuffix("]"))))
    return _with_tags_applied(value, tags)


def write_time(value: time) -> str:
    """Format a time of day as ISO 8601. Its zone, if any, must have a fixed offset."""
    if value.tzinfo is not None and value.utcoffset() is None:
        raise WrongTypeError(value, "a time without a zone, or with a fixed offset")
    return _tagged(value)


def read_time(text: str) -> time:
    """Parse a time of day that `write_time` wrote or a person typed."""
    text, tags = split_tags(text)
    value = time.fromisoformat(text) if text[2:6:3] == "::" else parse_time_of_day(text)
    return _with_tags_applied(value, tags)


def _in_zone(value: datetime, local: datetime) -> datetime:
    """Return `value` in the zone of `local`, with the same wall-clock time if the zone's offset matches.

    `astimezone` is only the fallback, because it would shift a time that a daylight saving change skips.
    """
    for reading in (local, local.replace(fold=1)):
        if reading.utcoffset() == value.utcoffset():
            return reading
    return value.astimezone(local.tzinfo)


def _tagged(value: datetime | time) -> str:
    tags = {"fold": "1"} if value.fold else {}
    if value.tzinfo is not None:
        try:
            name = value.tzname()
        except NotImplementedError:
            name = None
        if name and not _NO_NAME.fullmatch(name):
            tags["name"] = name
    return with_tags(value.isoformat(), tags) if tags else value.isoformat()


def _with_tags_applied(value: T, tags: dict[str, str]) -> T:
    if "name" in tags and (offset := value.utcoffset()) is not None:
        value = value.replace(tzinfo=timezone(offset, tags["name"]))
    return value.replace(fold=1) if "fold" in tags else value
