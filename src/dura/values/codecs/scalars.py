"""Codecs for classes that are stored as one scalar, such as times and enums, and for registered classes.

dura always writes the seconds of a time, so text without them was typed by a person. Such text goes to dura's
own parser, because Python would read `14.30` as 14:00:00.3.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from math import isfinite
from pathlib import Path, PurePath
from types import NoneType
from typing import Any, Final
from uuid import UUID
lazy from zoneinfo import ZoneInfo

from dura.base.clock import unfrozen
from dura.errors import raised_by_dura, shown
from dura.parsing.datetimes import parse_moment, parse_time_of_day
from dura.values.codecs.codec import (
    AS_IS,
    JSON,
    JSON_SCALARS,
    Codec,
    Schema,
    WrongTypeError,
    in_part,
    plain_codec,
    registered,
)
from dura.values.codecs.numpy_scalars import native, native_type
from dura.values.stored_json import check_bounds, split_tags, with_tags

_NO_NAME: Final = re.compile(r"(UTC)?([-+][\d:.]+)?|.*].*")
"""Matches zone names that are not stored, because they only repeat the offset or contain a `]`."""


_ENCODED: Final = plain_codec("")


def scalar_codec(cls: type) -> Codec | None:
    """Return the codec for a class that is stored as one scalar, or None for any other class."""
    if cls in SCALARS:
        return SCALARS[cls]
    if native_type(cls) is not None:
        return _native_codec(cls)
    if issubclass(cls, Enum) and len(cls):
        return _enum_codec(cls)
    if issubclass(cls, PurePath):
        # Store forward slashes, so that a path from Windows means the same to a worker on another system.
        write = PurePath.as_posix if cls in (Path, PurePath) else str
        return _text_codec(type(cls()), write, cls, {"type": "string"}, wanted=cls.__name__)
    return None


def literal_codec(values: tuple[Any, ...]) -> Codec:
    """Return the codec for `Literal[...]`. Its values can be text, numbers, bytes, None and members of enums."""
    stored_as = {(type(value), value): _codec_of_value(value).convert(value) for value in values}
    back = {(type(stored), stored): value for (_, value), stored in stored_as.items()}
    wanted = f"one of: {_listed(values)}"

    def translate(table: dict[tuple[type, Any], Any], value: Any) -> Any:
        try:
            return table[type(value), value]
        except KeyError, TypeError:
            raise WrongTypeError(value, wanted) from None

    return Codec(
        f"Literal[{_listed(values)}]",
        frozenset(kind for kind, _ in back),
        lambda value: translate(stored_as, native(value)),
        lambda stored: translate(back, stored),
        lambda: {"enum": list(stored_as.values())},
        keeps=all(map(_is_plain, values)),
    )


def registered_codec(cls: type) -> Codec:
    """Return the codec for a type that was passed to `register_type`.

    The codec decodes each value once before storing it, so that no unreadable value is stored.
    """
    name, (encode, decode) = cls.__name__, registered[cls]

    def call(role: str, function: Callable[[Any], Any], value: Any) -> Any:
        try:
            return function(value)
        except RecursionError:
            raise
        except Exception as error:
            raise WrongTypeError(
                value, f"{name} that the {role} from register_type accepts (the {role} raised {shown(error)})"
            ) from error

    def convert(value: Any) -> Any:
        if not isinstance(value, cls):
            raise WrongTypeError(value, name)
        encoded = call("encoder", encode, value)
        check_bounds(encoded)
        if encoded is None:  # It would be mistaken for the None of `Money | None`.
            raise WrongTypeError(
                value,
                f"{name} whose encoder does not return None",
                "The `encode` function given to register_type returned None. Make it return another value.",
            )
        stored = in_part(f" (as the encoder of {name} returns it)", _ENCODED.convert, encoded)
        if type(call("decoder", decode, json.loads(json.dumps(stored)))) is not type(value):
            raise WrongTypeError(
                value,
                f"{name} that keeps its type when it is loaded",
                "The `decode` function given to register_type must return exactly the type that was encoded.",
            )
        return stored

    return Codec(
        name, JSON - {NoneType}, convert, lambda stored: call("decoder", decode, stored), class_name=name
    )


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


def _with_tags_applied[Time: (datetime, time)](value: Time, tags: dict[str, str]) -> Time:
    if "name" in tags and (offset := value.utcoffset()) is not None:
        value = value.replace(tzinfo=timezone(offset, tags["name"]))
    return value.replace(fold=1) if "fold" in tags else value


def _native_codec(cls: type) -> Codec:
    """Return the codec for a scalar type of numpy or pandas that an annotation names."""
    name, own = cls.__name__, SCALARS[unfrozen(native_type(cls))]

    def convert(value: Any) -> Any:
        stored = own.convert(value)
        if native(restore(stored)) != native(value):
            raise WrongTypeError(value, name)
        return stored

    def restore(stored: Any) -> Any:
        value = own.restore(stored)
        try:
            return cls(value)
        except ArithmeticError, TypeError, ValueError:
            raise WrongTypeError(stored, name) from None

    return Codec(name, own.kinds, convert, restore, own.schema)


def _enum_codec(cls: type[Enum]) -> Codec:
    """Return the codec for an enum: by value, or by name if a value is not plain JSON."""
    by_value = all(_is_plain(member.value) for member in cls)
    stored_as = {member: member.value if by_value else member.name for member in cls}
    members = {(type(stored), stored): member for member, stored in stored_as.items()}

    def convert(value: Any) -> Any:
        if type(value) is not cls:
            raise WrongTypeError(value, cls.__name__)
        return value.value if by_value else value.name

    def restore(stored: Any) -> Any:
        try:
            return members[type(stored), stored]
        except KeyError, TypeError:
            pass
        if by_value and _is_plain(stored):
            with suppress(Exception):  # The application's `_missing_` may raise anything.
                made = cls(stored)
                # An int may combine several flags. A fallback member such as UNKNOWN has another value, and
                # must not replace the stored one.
                is_flags = issubclass(cls, Flag) and type(stored) is int
                if is_flags or (type(made.value) is type(stored) and made.value == stored):
                    return made
        raise WrongTypeError(stored, f"{cls.__name__} ({_listed(stored_as.values())})")

    def schema() -> Schema:
        if issubclass(cls, Flag):
            return {"type": "integer"}
        names = [member.name for member in stored_as]
        return {"title": cls.__name__, "enum": list(stored_as.values()), "x-enum-varnames": names}

    return Codec(
        cls.__name__,
        frozenset(map(type, stored_as.values())),
        convert,
        restore,
        schema,
        class_name=cls.__name__,
    )


def _is_plain(value: Any) -> bool:
    return type(value) in AS_IS or (type(value) is float and isfinite(value))


def _codec_of_value(value: Any) -> Codec:
    return _enum_codec(type(value)) if isinstance(value, Enum) else SCALARS[type(value)]


def _listed(values: Iterable[Any]) -> str:
    return ", ".join(shown(value.value if isinstance(value, Enum) else value) for value in values)


def _text_codec[T](
    cls: type[T],
    write: Callable[[T], Any],
    read: Callable[[Any], T],
    schema: Schema,
    accepted: Sequence[type] = (str,),
    wanted: str | None = None,
) -> Codec:
    """Return the codec for a class whose values are stored as a string or a number.

    Args:
        cls: The class.
        write: Converts a value to its JSON value.
        read: Converts a JSON value back.
        schema: The JSON Schema of the stored values.
        accepted: The JSON type that `write` returns, followed by any others that `read` accepts.
        wanted: The name of the type in error messages, by default the class's name.
    """
    name = wanted or cls.__name__

    def convert(value: Any) -> Any:
        made = value if type(value) is cls else native(value)
        if type(made) is not cls:
            raise WrongTypeError(value, name)
        return write(made)

    def restore(stored: Any) -> T:
        if type(stored) in accepted:
            try:
                return read(stored)
            except raised_by_dura(ValueError, ArithmeticError, LookupError, OSError) as error:
                # Compare the name, since zoneinfo is slow to import.
                if type(error).__name__ == "ZoneInfoNotFoundError":
                    advice = "That time zone is not known on this system. Check its name, or update tzdata."
                    raise WrongTypeError(stored, name, advice) from None
        raise WrongTypeError(stored, name)

    return Codec(name, frozenset(accepted[:1]), convert, restore, lambda: schema)


def _write_timedelta(value: timedelta) -> float:
    seconds = value.total_seconds()
    if seconds >= timedelta.max.total_seconds() or timedelta(seconds=seconds) != value:
        raise WrongTypeError(
            value,
            "a timedelta that can be stored exactly",
            "A timedelta of more than 270 years must be a whole number of seconds.",
        )
    return seconds


def _read_decimal(stored: str | float) -> Decimal:
    return Decimal(str(stored))  # Convert through `str`, since Decimal(0.1) has 55 digits.


def _text(format_name: str) -> Schema:
    return {"type": "string", "format": format_name}


SCALARS: Final[dict[Any, Codec]] = {
    **JSON_SCALARS,
    bytes: _text_codec(
        bytes,
        lambda value: b64encode(value).decode("ascii"),
        lambda text: b64decode(text, validate=True),
        _text("base64"),
    ),
    unfrozen(date): _text_codec(unfrozen(date), date.isoformat, unfrozen(date).fromisoformat, _text("date")),
    unfrozen(datetime): _text_codec(unfrozen(datetime), write_datetime, read_datetime, _text("date-time")),
    time: _text_codec(time, write_time, read_time, _text("time")),
    timedelta: _text_codec(
        timedelta,
        _write_timedelta,
        lambda seconds: timedelta(seconds=seconds),
        {"type": "number", "format": "seconds"},
        (float, int),
    ),
    UUID: _text_codec(UUID, str, UUID, _text("uuid")),
    Decimal: _text_codec(
        Decimal, str, _read_decimal, {"type": ["string", "number"], "format": "decimal"}, (str, int, float)
    ),
}
