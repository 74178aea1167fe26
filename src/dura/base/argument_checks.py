"""Checks of arguments, so that nothing unusable reaches the store.

Each function returns the value, or raises InvalidValue with a message that names the argument (`what`) and the value.
"""

import os
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from inspect import iscoroutinefunction
from typing import Final
lazy from uuid import UUID

from dura.base.clock import Clock, add_seconds, system_clock, to_text
from dura.base.ids import stored_id
from dura.base.reserved_names import RATE_STEP, RESERVED, RESERVED_STEPS
from dura.base.store_address import is_server, read_address, without_password
from dura.errors import InvalidValue, StoreNotFound, raised_by_dura, shown
from dura.parsing.durations import Duration, in_seconds
lazy from dura.base.log import logger_of
lazy from dura.base.runtime import bounded_list
lazy from dura.parsing import datetimes

_MAX_INTEGER: Final = 2**63 - 1
"""The largest integer that SQLite can store."""

_FILE_MODES: Final = frozenset(0o600 | group << 3 | others for group in (0, 4, 6) for others in (0, 4, 6))

_MAX_LABEL_CHARS: Final = 300


def check_path(value: str | os.PathLike[str], what: str) -> str:
    """Check the path of a file or the address of a server, and return it as `read_address` does."""
    with suppress(TypeError, UnicodeEncodeError):
        found = os.fspath(value)
        if isinstance(found, str) and b"\0" not in os.fsencode(found):
            try:
                return read_address(found, _warn)
            except raised_by_dura(ValueError) as error:
                raise InvalidValue(f"{what} {error}") from None
    given = shown(value)
    raise InvalidValue(
        f"{what} must be a path, not {f'this {type(value).__name__}' if '://' in given else given}"
    )


def _warn(message: str) -> None:
    logger_of("dura").warning("%s", message)


def absolute(path: str) -> str:
    """Return the absolute path of a store, which stays valid if the working directory changes.

    Symbolic links are kept, unless the path contains `..`, which leads out of the folder that a link points
    to. A PostgreSQL URL is returned without its password.

    Raises:
        StoreNotFound: The path is relative, and the working directory has been deleted.
    """
    if is_server(path):
        return without_password(path)
    try:
        folder, name = os.path.split(path)
        if os.pardir in folder.split(os.sep):
            path = os.path.join(os.path.realpath(folder), name)
        return os.path.abspath(path)
    except FileNotFoundError as error:
        raise StoreNotFound(
            f"{path}: this path is relative to the current directory, which has been deleted. Change to a "
            "directory that exists, or give an absolute path.",
            path=path,
        ) from error


def check_clock(value: Clock | None, what: str) -> Clock:
    """Check that a clock returns a datetime, and return the clock. For None, return the system clock."""
    if value is None:
        return system_clock
    check_function(value, what)
    try:
        moment: object = value()
    except Exception as error:
        raise InvalidValue(f"{what} must return a datetime, but raised {shown(error)}") from error
    if not isinstance(moment, datetime):
        raise InvalidValue(f"{what} must return a datetime, not {shown(moment)}")
    return value


def check_text(value: str, what: str) -> str:
    """Check that the value is a string that UTF-8 can encode. An empty string is accepted."""
    if not isinstance(value, str):
        raise InvalidValue(f"{what} must be a str, not {type(value).__name__}: {shown(value)}")
    if value.isascii():
        return value
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise InvalidValue(f"{what} is not valid Unicode text: {shown(value)}") from error
    return value


def check_name(value: str, what: str) -> str:
    """Check that a name, key or id is a non-empty string."""
    if isinstance(value, str) and value.isascii() and value:
        return value
    if not check_text(value, what):
        raise InvalidValue(f"{what} must not be empty")
    return value


def check_task_id(value: str | UUID, what: str = "task_id") -> str:
    """Check the id of a task to look for, and return it as it is stored. It may be empty.

    A UUID column of the application's database returns an id with dashes, or as a `UUID`.
    """
    if type(value) is str and value.isascii() and "-" not in value:
        return value
    if not isinstance(value, str) and isinstance(value, UUID):
        return value.hex
    return stored_id(check_text(value, what))


def check_label(value: str, what: str) -> str:
    """Check a topic, a stream name or a message key, which must be short enough for a database index."""
    if len(check_name(value, what)) > _MAX_LABEL_CHARS or "\0" in value:
        raise InvalidValue(f"{what} must have at most {_MAX_LABEL_CHARS} characters, and no NUL character")
    return value


def check_unreserved_name(value: str, what: str) -> str:
    """Check a name like `check_name`, and also reject the prefix `dura.`, which the engine reserves."""
    if check_name(value, what).startswith(RESERVED):
        raise InvalidValue(
            f"{what} must not begin with {RESERVED!r}, which is reserved for the engine: {shown(value)}"
        )
    return value


def check_wait_name(name: str, *, has_rate: bool = False) -> str:
    """Check that the name of a waiting step is not one that the engine uses for its own waits.

    `RATE_STEP` is reserved only if `has_rate` is true, which means that the task has a rate limit.
    """
    if name in RESERVED_STEPS or (has_rate and name == RATE_STEP):
        raise InvalidValue(f"{name!r} is reserved for the engine. Give the step another name.")
    return name


def check_optional_name(value: str | None, what: str) -> str | None:
    """Check a name like `check_name`, but also accept None."""
    return None if value is None else check_name(value, what)


def check_optional_time(value: datetime | None, what: str) -> datetime | None:
    """Check an optional datetime, and return it in UTC. A naive datetime is taken to be in UTC."""
    if value is None:
        return None
    if not isinstance(value, datetime):
        raise InvalidValue(f"{what} must be a datetime, not {shown(value)}")
    try:
        return value.replace(tzinfo=UTC) if value.tzinfo is None else value.astimezone(UTC)
    except OverflowError as error:
        raise InvalidValue(
            f"{what} is outside the range of dates when converted to UTC: {value.isoformat()}"
        ) from error


def check_seconds(value: float, what: str, *, positive: bool = False) -> float:
    """Check a finite number of seconds."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) <= sys.float_info.max:
        raise InvalidValue(f"{what} must be a finite number of seconds, not {shown(value)}")
    if positive and value <= 0:
        raise InvalidValue(f"{what} must be > 0 seconds, not {shown(value)}")
    return value


def seconds_of(duration: Duration, what: str) -> float:
    """Check a duration, and return it in seconds."""
    try:
        seconds = in_seconds(duration)
    except raised_by_dura(ValueError) as error:
        raise InvalidValue(f"{what}: {error}") from None
    return check_seconds(seconds, what)


def timeout_of(timeout: Duration | None) -> float | None:
    """Check an optional timeout, and return it in seconds."""
    return None if timeout is None else seconds_of(timeout, "timeout")


def time_or_seconds(value: Duration | datetime, what: str) -> str | float:
    """Check a value that is either a point in time or a duration.

    Return a point in time as a string in the store's format, and a duration as a number of seconds.
    """
    if not isinstance(value, str | datetime):
        return seconds_of(value, what)
    try:
        pause = datetimes.parse_pause(value)
    except raised_by_dura(ValueError) as error:
        raise InvalidValue(f"{what}: {error}") from None
    if not isinstance(pause, datetime):
        return pause
    moment = check_optional_time(pause, what)
    assert moment is not None
    return add_seconds(to_text(moment), 0)  # Adding 0 clamps the time to just before FOREVER.


def check_integer(value: int, what: str, *, least: int | None = None) -> int:
    """Check a whole number that SQLite can store."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise InvalidValue(f"{what} must be a whole number, not {shown(value)}")
    if not -_MAX_INTEGER - 1 <= value <= _MAX_INTEGER:
        raise InvalidValue(f"{what} is out of range for a 64-bit integer: {shown(value)}")
    if least is not None and value < least:
        raise InvalidValue(f"{what} must be {least} or more, not {shown(value)}")
    return value


def check_permissions(value: int, what: str) -> int:
    """Check the permission bits for a store's file. Execute bits and write-only access are rejected."""
    if isinstance(value, bool) or not isinstance(value, int) or value not in _FILE_MODES:
        found = oct(value) if isinstance(value, int) and 0 <= value <= 0o777 else shown(value)
        raise InvalidValue(
            f"{what} must be the permissions of a file, such as 0o660, not {found}. The owner's digit must "
            "be 6 (read and write). The digits for the group and for others must be 6, 4 or 0."
        )
    return value


def check_iterable[T](value: Iterable[T], what: str) -> Iterable[T]:
    """Check that the value is an iterable other than a string."""
    if isinstance(value, str) or not isinstance(value, Iterable):
        raise InvalidValue(f"{what} must be a list, not {shown(value)}")
    return value


def check_names(value: Iterable[str], what: str) -> tuple[str, ...]:
    """Check a list of names, which may be empty."""
    return tuple(check_name(each, what) for each in bounded_list.as_list(check_iterable(value, what), what))


def check_allowed_steps(value: str | Iterable[str]) -> tuple[str, ...]:
    """Check the argument `allow`, which is one step's name or several."""
    return check_names([value] if isinstance(value, str) else value, "allow")


def check_one_or_more_names(value: str | Iterable[str] | None, what: str) -> tuple[str, ...] | None:
    """Check one name or several, and remove repetitions. None means no restriction."""
    if value is None:
        return None
    found = (check_name(value, what),) if isinstance(value, str) else check_names(value, what)
    if not found:
        raise InvalidValue(f"{what} must contain at least one name; pass None for all")
    return tuple(dict.fromkeys(found))


def check_function(value: object, what: str) -> None:
    """Check that a value can be called."""
    if not callable(value):
        raise InvalidValue(f"{what} must be a function, not {shown(value)}")


def check_optional_function(value: object, what: str) -> None:
    """Check that a value is callable or None."""
    if value is not None:
        check_function(value, what)


def check_handlers(value: Mapping[str, object], what: str) -> None:
    """Check a mapping from task names to functions."""
    if not isinstance(value, Mapping):
        raise InvalidValue(f"{what} must be a mapping of task names to functions, not {shown(value)}")
    for key, each in value.items():
        check_name(key, f"a task's name in {what}")
        check_function(each, f"{what}[{shown(key)}]")
        if iscoroutinefunction(each):
            raise InvalidValue(
                f"{what}[{shown(key)}] must be a plain function, not an async one; call asyncio.run inside it"
            )
