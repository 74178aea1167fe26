"""Converters for argparse's `type`. Each parses an argument, or raises a one-line error."""

import argparse
import re
from datetime import UTC, datetime
from typing import Final

from dura.base.clock import system_clock
from dura.base.text.argument_parser import converter
from dura.cli.output import note
from dura.errors import InvalidFilter
from dura.parsing.durations import parse_duration
from dura.parsing.numbers import parse_integer, parse_size
lazy from dura.filters import parse
lazy from dura.filters.formatter import marked
lazy from dura.monitor.lists.tasks.tasks import AGE_ORDERS
lazy from dura.parsing.datetimes import parse_moment
lazy from dura.records import TASK_SORTS, Condition

_LARGEST_COUNT: Final = 999_999_999

_MAX_LOCK_TIMEOUT_SECONDS: Final = 24 * 86_400
"""Maximum `--lock-timeout` in seconds, because SQLite stores the timeout as milliseconds in 31 bits."""


size: Final = converter(parse_size)
"""Parses an amount of memory such as `500M`, and returns it in bytes."""

priority: Final = converter(parse_integer)

age: Final = converter(parse_duration)
"""Parses a duration into seconds. A number needs a unit, and `M` is refused because it may mean months."""


def text(value: str) -> str:
    """Return the argument unchanged, if it can be encoded as UTF-8."""
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise argparse.ArgumentTypeError("this is not UTF-8 text") from error
    return value


def encoding(value: str) -> str:
    """Return the argument unchanged, if Python knows a text encoding of that name."""
    try:
        value.encode("ascii")  # Python 3.15 warns about other names.
        "".encode(value)
    except (LookupError, ValueError) as error:
        raise argparse.ArgumentTypeError(f"{value!r} is not an encoding, such as utf-8 or cp1252") from error
    return value


@converter
def count(value: str) -> int:
    """Parse an integer of at least 1."""
    return _count_from(1, value)


@converter
def count_or_none(value: str) -> int:
    """Parse an integer of at least 0."""
    return _count_from(0, value)


def _count_from(least: int, value: str) -> int:
    if not least <= (found := parse_integer(value)) <= _LARGEST_COUNT:
        raise ValueError(f"{value!r} is not a whole number from {least} to {_LARGEST_COUNT}")
    return found


@converter
def short_duration(value: str) -> float:
    """Parse a short duration into seconds. A plain number is seconds, and `M` is minutes."""
    return parse_duration(value, bare_seconds=True, short=True)


def extension(value: str) -> float:
    """Parse a duration that must be longer than zero, and return it in seconds."""
    seconds = short_duration(value)
    if not seconds:
        raise argparse.ArgumentTypeError("the duration must be longer than 0 seconds")
    return seconds


def lock_timeout(value: str) -> float:
    """Parse the time to wait for other writers, and return it in seconds."""
    seconds = short_duration(value)
    if seconds > _MAX_LOCK_TIMEOUT_SECONDS:
        raise argparse.ArgumentTypeError(f"{value!r} is too long: the timeout can be at most 24 days")
    return seconds


@converter
def moment(value: str) -> datetime:
    """Parse a point in time. A time without a zone is in UTC."""
    found = parse_moment(value, system_clock())
    return found.replace(tzinfo=UTC) if found.tzinfo is None else found


def conditions(value: str) -> tuple[Condition, ...]:
    """Parse a filter into its conditions."""
    try:
        found = parse(value)
    except InvalidFilter as error:
        raise argparse.ArgumentTypeError(marked(value, error)) from error
    for count in re.findall(r'(?<!\S)-?(?i:age)[<>]=?"?([\d.]+)M\b', value):
        note(f"note: the age {count}M is read as {count} minutes. For months, write {count}mo.")
    return found


def sort(value: str) -> str:
    """Parse the name of a sort order for tasks. A leading `-` reverses it, and the monitor's `age` is an alias."""
    value = AGE_ORDERS.get(value, value)
    if value.removeprefix("-") not in TASK_SORTS:
        raise argparse.ArgumentTypeError(
            f"there is no sort order {value!r}: use one of {', '.join(TASK_SORTS)}"
        )
    return value
