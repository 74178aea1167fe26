"""Parses dates and times such as `2026-12-25 11:36:06 UTC`, `25.12.2026 9:30` and `Dec 25, 2026 2:30 pm`.

ISO 8601 is accepted too. Each function raises ValueError for text that it cannot read, and `AmbiguousError`
for text that has several possible meanings.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Final
lazy from email.utils import parsedate_to_datetime

from dura.parsing.durations import in_seconds, parse_duration
from dura.parsing.numbers import AmbiguousError, ReadingError
from dura.parsing.time_zones import find_zone

_MONTHS: Final = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip

_WEEKDAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")

_DATE: Final = r"""(?xi)
    (?: (?P<weekday> mon|tue|wed|thu|fri|sat|sun ) [a-z]* [.,]? \s+ )?
    (?: (?P<ymd> \d{4} [-/.] \d\d? [-/.] \d\d? )
      | (?P<iso> \d{8} | \d{4} -? W \d\d (?: -? \d )? )
      | (?P<numbers> \d\d? [-/.] \s? \d\d? [-/.] \s? \d{4} )
      | (?P<words> \d\d? (?: st|nd|rd|th|\. )? [\s-]+ [a-z]{3,9} [.,]? [\s-]+ \d{4}
                 | [a-z]{3,9} \.? \s+ \d\d? (?: st|nd|rd|th )? ,? \s+ \d{4} ) )
    (?! \d )
"""

_TIME: Final = r"""(?xi)
    T?
    (?: (?P<hour> \d\d? ) (?: (?P<mark> [:.,h] ) (?P<minute> \d\d )
        (?: (?P=mark) (?P<second> \d\d ) (?: [.,] (?P<part> \d+ ) )? )? )?
      | (?P<basic> \d{4} | \d{6} (?: [.,] \d+ )? ) )
    (?: \s* (?P<half> [ap] ) \.? m \.? )?
    (?: \s* (?P<zone> [-+\[a-z] .* ) )?
"""

_OFFSET: Final = (
    r"(?i)(?:UTC|GMT)?\s*([-+])(\d\d?)(?::?([0-5]\d)(?::?([0-5]\d(?:\.\d+)?))?)?(?:\s+(?:UTC|GMT))?"
)

_SEPARATOR: Final = r"(?i),?\s+(?:at\s+)?|[T_]|[^-+\d](?=\d\d)|-(?=\d\d:\d\d:)"
"""Matches the separator between a date and a time.

A sign is excluded, since in `2026-12-25+02:00` it starts an offset.
"""

_HAS_DATE: Final = r"\d[-/.]\d\d?[-/.]\d|\d{8}T|(?i:\b(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec))"
"""Matches text that contains a date, which distinguishes a point in time from a duration."""

_MAX_TEXT_CHARS: Final = 200


def parse_date(text: str) -> date:
    """Parse a date. In `25.12.2026` the day comes first; `12/25/2026` is accepted only if the order is unambiguous."""
    found = re.fullmatch(_DATE, _bare(text))
    if found is None:
        raise ValueError(f"{text!r} is not a date: write for example 2026-01-31")
    return _date(found)


def parse_time_of_day(text: str) -> time:
    """Read a time of day: `9:30`, `14.30`, `2:30 pm`, `14:30:15+02:00`."""
    found = _time(_bare(text))
    if found.tzinfo is not None and found.utcoffset() is None:
        raise ReadingError(
            f"{text!r} names a time zone whose offset from UTC depends on the date, but has no date: "
            "replace the zone with an offset, for example +01:00"
        )
    return found


def parse_moment(text: str, now: datetime | None = None) -> datetime:
    """Read a date with a time of day, or alone for its midnight. The result has a time zone if the text has one.

    Args:
        text: The text.
        now: The present, with a zone. With it, the short forms that dura prints can be read too: `11:36:06` is today,
            `12-25 11:36` is the nearest such day, and `5m ago`, `in 5m` and `now` count from it.
    """
    bare = _bare(text)
    if day := re.match(_DATE, bare):
        rest = bare[day.end() :]
        if not rest:
            return datetime.combine(_date(day), time())
        if between := re.match(_SEPARATOR, rest):
            return _combine(_date(day), rest[between.end() :])
    elif now is not None and (near := _near(bare, now)) is not None:
        return near
    raise ValueError(f"{text!r} is not a time: write for example 2026-01-31 09:30 UTC")


def parse_pause(pause: object) -> float | datetime:
    """Parse a wait, and return either its length in seconds or the datetime at which it ends.

    A string may be in either form of HTTP's `Retry-After` header.
    """
    if isinstance(pause, bytes):
        pause = pause.decode("latin-1")
    if isinstance(pause, str) and re.search(_HAS_DATE, pause):
        pause = _http_date(pause) or parse_moment(pause)
    if isinstance(pause, datetime):
        if pause.tzinfo is None or pause.utcoffset() is None:
            raise ValueError(
                f"{pause} has no time zone, so it can mean UTC or local time. Add a time zone: for a "
                "datetime, call .replace(tzinfo=UTC) or .astimezone()"
            )
        return pause
    seconds = in_seconds(pause)
    if not isinstance(seconds, int | float) or seconds != seconds:
        raise ValueError(f"{pause!r:.80} is neither a duration nor a time")
    return seconds


def _http_date(text: str) -> datetime | None:
    """Read the two obsolete forms of dates that RFC 9110 lets servers send. Both are in UTC."""
    if re.fullmatch(r"\w+, \d\d-\w{3}-\d\d [\d:]{8} GMT|\w{3} \w{3} [ \d]\d [\d:]{8} \d{4}", text.strip()):
        return parsedate_to_datetime(text).replace(tzinfo=UTC)
    return None


def _bare(text: str) -> str:
    if len(text := text.strip()) > _MAX_TEXT_CHARS:
        raise ValueError(f"{text!r} has too many characters to be a date or a time")
    return text


def _near(text: str, now: datetime) -> datetime | None:
    if text.lower() == "now":
        return now
    if span := re.fullmatch(r"(?i)in\s+(.+)|(.+?)\s+ago", text):
        try:
            return now + timedelta(seconds=parse_duration(span[1]) if span[1] else -parse_duration(span[2]))
        except OverflowError:
            raise ValueError(f"{text!r} is outside the supported range of dates") from None
    if re.match(r"\d\d?:\d\d", text):
        zone = _time(text).tzinfo
        return _combine((now.astimezone(zone) if zone else now).date(), text)
    if short := re.fullmatch(r"(\d\d)-(\d\d) (\d\d:\d\d.*)", text):
        days = []
        for year in (now.year - 1, now.year, now.year + 1):
            with suppress(ValueError):
                days.append(date(year, int(short[1]), int(short[2])))
        if days:
            return _combine(min(days, key=lambda day: abs(day - now.date())), short[3])
    return None


def _date(found: re.Match[str]) -> date:
    text = found[0]
    numbers = [int(each) for each in re.findall(r"\d+", text)]
    if found["numbers"] and "." not in found["numbers"]:
        first, second, year = numbers
        if first != second and 0 < first <= 12 and 0 < second <= 12:
            readings = f"{year}-{first:02}-{second:02} or {year}-{second:02}-{first:02}"
            raise AmbiguousError(f"{text!r} can mean {readings}: write the one that you mean")
        numbers = [max(first, second), min(first, second), year]
    try:
        if found["iso"]:
            day = date.fromisoformat(found["iso"])
        elif found["words"]:
            day = date(numbers[1], _month(found["words"]), numbers[0])
        else:
            day = date(*(numbers if found["ymd"] else reversed(numbers)))
    except ValueError:
        raise ReadingError(f"{text!r} is not a valid date") from None
    if found["weekday"] and found["weekday"].lower() != _WEEKDAYS[day.weekday()]:
        raise ReadingError(f"{text!r} names the wrong day of the week: {day} is a {day:%A}")
    return day


def _month(words: str) -> int:
    [name] = re.findall(r"(?<![\da-z])[a-z]{3,}", words.lower())
    [month] = [number for number, whole in enumerate(_MONTHS, 1) if whole.startswith(name)]
    return month


def _time(text: str) -> time:
    """Parse a time of day. Unlike `parse_time_of_day`, this accepts a named zone such as `Europe/Berlin`."""
    found = re.fullmatch(_TIME, re.sub(r"(?i)^(\d\d?)\s?h$", r"\1", text))
    wrong = ValueError(f"{text!r} is not a time of day: write for example 09:30 or 14:30:15")
    if found is None:
        if fraction := re.fullmatch(r"(\d\d?)[.,]([1-5])", text):
            hour, tenths = int(fraction[1]), int(fraction[2])
            readings = f"{hour}:{tenths:02}, {hour}:{tenths * 6:02} or {hour}:{tenths}0"
            raise AmbiguousError(f"{text!r} can mean {readings}: write the one that you mean")
        raise wrong
    zone = _zone(found["zone"].partition("[")[0] or found["zone"]) if found["zone"] else None
    try:
        if found["basic"] and not found["half"]:
            return time.fromisoformat(found["basic"]).replace(tzinfo=zone)
        hour, minute, second = (int(found[name] or 0) for name in ("hour", "minute", "second"))
        if found["half"]:
            if not 1 <= hour <= 12:
                raise wrong
            hour = hour % 12 + (12 if found["half"].lower() == "p" else 0)
        return time(hour, minute, second, int((found["part"] or "").ljust(6, "0")[:6]), zone)
    except ValueError:
        raise wrong from None


def _combine(day: date, text: str) -> datetime:
    if midnight := re.match(r"24(?=:00(:00(\.0+)?)?(?![\d:.,]))", text):
        if day == date.max:
            raise ValueError(f"the end of {day} is outside the supported range of dates")
        day, text = day + timedelta(days=1), "00" + text[midnight.end() :]
    moment = datetime.combine(day, _time(text))
    # RFC 9557 puts a zone's name after the offset.
    if named := re.search(r"(?i)(?:z|[-+][\d:.]+)(\[.*\])$", text):
        try:
            return moment.astimezone(_zone(named[1]))
        except OverflowError:
            raise ValueError(f"{day} {text} is outside the supported range of dates") from None
    first, second = moment.utcoffset(), moment.replace(fold=1).utcoffset()
    if first is None or second is None or first == second:
        return moment
    if first < second:
        raise ReadingError(f"{day} {text} does not exist in this time zone, because a clock change skips it")
    readings = " or ".join(moment.replace(fold=fold).isoformat(" ") for fold in (0, 1))
    raise AmbiguousError(f"{day} {text} can mean {readings}: write the one that you mean")


def _zone(text: str) -> tzinfo:
    name = text.strip().removeprefix("[").removesuffix("]")
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if offset := re.fullmatch(_OFFSET, name):
        sign, hours, minutes, seconds = offset.groups("0")
        length = timedelta(hours=int(hours), minutes=int(minutes), seconds=float(seconds))
        if length < timedelta(days=1):
            return timezone(-length if sign == "-" else length)
    elif "/" in name and (zone := find_zone(name)):
        return zone
    advice = "write UTC, an offset such as +01:00, or after a date a name such as Europe/Berlin"
    if re.fullmatch(r"[A-Z]{2,3}T", name):
        raise AmbiguousError(
            f"abbreviations like {name} mean different zones in different countries: {advice}"
        )
    raise ValueError(f"{name!r} is not a time zone: {advice}")
