"""Parses and formats durations such as `90s`, `1h 30m`, `5min`, `30 days`, `PT15M` and `1:30:00`."""

import re
from datetime import timedelta
from decimal import Context, Decimal, localcontext
from functools import lru_cache
from typing import Any, Final

lazy from dura.parsing.numbers import AmbiguousError, parse_number

type Duration = float | timedelta | str
"""Seconds, a timedelta, or text such as `15m`."""

DEFAULT_LEASE_SECONDS: Final = 120

_MINUTE: Final = 60
_DAY: Final = 86_400
_MONTH: Final = 30 * _DAY
_YEAR: Final = 365 * _DAY

_UNITS: Final = {
    name: Decimal(seconds)
    for seconds, names in (
        ("0.000001", "us \N{MICRO SIGN}s \N{GREEK SMALL LETTER MU}s microsecond microseconds"),
        ("0.001", "ms msec msecs millis millisecond milliseconds"),
        (1, "s sec secs second seconds"),
        (_MINUTE, "m min mins minute minutes"),
        (3_600, "h hr hrs hour hours"),
        (_DAY, "d day days"),
        (7 * _DAY, "w wk wks week weeks"),
        (_MONTH, "mo mos mon mons month months"),
        (_YEAR, "y yr yrs year years"),
    )
    for name in names.split()
}

_NUMBER: Final = r"[.,]?\d(?:[\d.,]*\d)?"
_PART: Final = rf"({_NUMBER})\s*([^\W\d_]+)(?:[\s,]+(?i:and\s+)?)?"
_CLOCK: Final = r"(?<![\d.,:])(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)$"
"""Matches `H:MM:SS` at the end of a duration, as Python and PostgreSQL print it."""

_ARITHMETIC: Final = Context(prec=28, traps=[])
"""A private `decimal` context, because the application may have set the thread's context to a low precision."""

_MAX_SECONDS: Final = int(timedelta.max.total_seconds()) - 1
_MAX_TEXT_CHARS: Final = 1_000


def in_seconds(duration: Any) -> Any:
    """Convert a number, timedelta or duration string to seconds.

    Any other value is returned unchanged, for the caller to reject.

    Raises:
        ValueError: The value is a string that `parse_duration` cannot read.
    """
    if isinstance(duration, int | float):
        return duration
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, str):
        return parse_duration(duration, bare_seconds=True)
    # Check the dtype, because numpy's timedelta64 looks like an integer but has its own unit.
    if hasattr(duration, "dtype"):
        return float(duration) if duration.dtype.kind in "iuf" and not duration.shape else duration
    return float(duration) if isinstance(duration, Decimal) and duration.is_finite() else duration


@lru_cache(256)  # Each replay of a task reads all its durations again.
def parse_duration(text: str, *, bare_seconds: bool = False, short: bool = False) -> float:
    """Read a duration. A month has 30 days, and a year 365.

    Args:
        text: Numbers with units, for example `90s`, `1.5h`, `1h 30m` or `30 days`; `1:30:00`; ISO 8601's
            `PT15M`; or `0`.
        bare_seconds: Whether a number without a unit means seconds.
        short: Whether months make no sense here, so that `5M` means minutes.

    Returns:
        Seconds, zero or more.

    Raises:
        AmbiguousError: The text has several readings, as `3M` and `1:30` have.
        ValueError: The text is not a duration, or the duration is too long for the calendar.
    """
    bare = text.strip()
    if len(bare) > _MAX_TEXT_CHARS:
        raise ValueError(f"{text!r} is too long to be a duration")
    if re.fullmatch(_NUMBER, bare):
        seconds = parse_number(bare)
        if not bare_seconds and seconds:
            raise ValueError(f"{text!r} has no unit: write for example {bare}s, {bare}h or {bare}d")
    elif clock := re.fullmatch(r"(\d+):([0-5]\d)", bare):
        first, second = clock.groups()
        raise AmbiguousError(
            f"{text!r} can mean {first}h{second}m or {first}m{second}s: write the one that you mean"
        )
    else:
        parts = _parts(text, _in_units(bare))
        with localcontext(_ARITHMETIC):
            seconds = sum(
                (
                    parse_number(count) * _unit(text, parts, index, short)
                    for index, (count, _) in enumerate(parts)
                ),
                Decimal(),
            )
    if seconds > _MAX_SECONDS:
        raise ValueError(f"the duration {text!r} is too long")
    return float(seconds)


def is_unit(text: str) -> bool:
    """Return whether the text is a unit without a number, such as `minute`."""
    return text.strip().lower() in _UNITS


def _in_units(text: str) -> str:
    """Rewrite a duration such as `PT15M`, `1:30:00` or `1h30` so that every number has a unit."""
    if iso := re.fullmatch(r"P((?:[\d.,]+[YMWD])*)(?:T((?:[\d.,]+[HMS])+))?", text.upper()):
        return iso[1].replace("M", "mo") + (iso[2] or "").replace("M", "min")
    return re.sub(_CLOCK, r"\1h\2m\3s", re.sub(r"(?i)^(\d+h[0-5]\d)$", r"\1m", text))


def _parts(text: str, in_units: str) -> list[tuple[str, str]]:
    """Split a duration into `(number, unit)` pairs. `text` is the original input, for the error message."""
    parts = [] if re.sub(_PART, "", in_units) else re.findall(_PART, in_units)
    if not parts or any(unit.lower() not in _UNITS for _, unit in parts):
        raise ValueError(f"{text!r} is not a duration: write for example 90s, 15m, 12h, 30d or 1h30m")
    return parts


def _unit(text: str, parts: list[tuple[str, str]], index: int, short: bool) -> Decimal:
    """Return the length in seconds of the unit of `parts[index]`.

    Whether an `M` means minutes or months depends on the units around it.
    """
    count, unit = parts[index]
    if unit.lower() != "m" or short:
        return _UNITS[unit.lower()]
    before = _UNITS[parts[index - 1][1].lower()] if index else None
    after = _UNITS[parts[index + 1][1].lower()] if index + 1 < len(parts) else None
    if (before is not None and before < _YEAR) or (after is not None and after < _MINUTE):
        return Decimal(_MINUTE)
    if unit == "m" and before is None:
        return Decimal(_MINUTE)
    if (unit == "M" and before is not None) or (after is not None and after >= _DAY):
        return Decimal(_MONTH)
    raise AmbiguousError(
        f"in {text!r}, {count}{unit} can mean minutes or months: write {count}min or {count}mo"
    )


def duration(seconds: float) -> str:
    """Format a duration in at most two units: `320ms`, `42s`, `5m 00s`, `12m`, `3h 05m`, `4d 3h`.

    A negative duration is shown as `0s`.
    """
    seconds = max(seconds, 0.0)
    if seconds < 1:
        return f"{int(seconds * 1000)}ms" if seconds else "0s"
    minutes, over_minutes = divmod(int(seconds), 60)
    hours, over_hours = divmod(minutes, 60)
    days, over_days = divmod(hours, 24)
    if not minutes:
        return f"{over_minutes}s"
    if minutes < 10:
        return f"{minutes}m {over_minutes:02d}s"  # Show even `00s`, so that a countdown keeps its width.
    if not hours:
        return f"{minutes}m"
    if not days:
        return f"{hours}h {over_hours:02d}m" if over_hours else f"{hours}h"
    return f"{days}d {over_days}h" if over_days and days < 100 else f"{days}d"


def exact_duration(seconds: float) -> str:
    """Return a duration that `parse_duration` reads as exactly this number."""
    if seconds != int(seconds):
        return f"{Decimal(repr(seconds)):f}s"
    rest, parts = int(seconds), ""
    for unit, length in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        count, rest = divmod(rest, length)
        parts += f"{count}{unit}" if count else ""
    return parts or "0"
