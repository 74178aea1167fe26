"""Checks the options that applications, tasks and steps have in common: retries, retention and metadata."""

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Final

from dura.base.argument_checks import check_name, check_text, seconds_of
from dura.base.log import logger_of
from dura.base.reserved_names import NOTICE_OF, RESERVED
from dura.errors import UNREADABLE, InvalidValue, raised_by_dura, shown
from dura.parsing.durations import Duration
from dura.retry import RetryStrategy
from dura.values.stored_json import decode, encode

logger = logger_of("dura.app")

type GiveUpOn = type[BaseException] | tuple[type[BaseException], ...] | Callable[[BaseException], bool]
"""The non-retryable exceptions: classes as in an `except` clause, or a predicate on the exception."""


ATTEMPTS: Final = 5
"""The default number of attempts of a step, and of the code between steps."""


class _Unset(int):
    """The default value of `attempts`. It equals five, but means that the application's setting applies."""

    __slots__ = ()


UNSET_ATTEMPTS: Final[int] = _Unset(ATTEMPTS)


def is_unset(attempts: int) -> bool:
    """Whether `attempts` is the default of a parameter, and not a number that the caller has passed."""
    return type(attempts) is _Unset


def attempts_or(own: int, default: int) -> int:
    """Return the attempts that a task or step has set, or else the default of its application."""
    return default if type(own) is _Unset else own


def check_policy(retry: RetryStrategy | None, give_up_on: GiveUpOn) -> None:
    """Validate `retry` and `give_up_on` now, so that a mistake does not first show when an attempt fails."""
    if retry is not None and not isinstance(retry, RetryStrategy):
        raise InvalidValue(
            'retry must be a RetryStrategy, such as RetryStrategy(kind="exponential", base_seconds=2), not '
            f"{shown(retry)}"
            + (". To set the number of tries, write attempts=N." if isinstance(retry, int) else "")
        )
    if callable(give_up_on) and not isinstance(give_up_on, type):
        return
    for each in give_up_on if isinstance(give_up_on, tuple) else (give_up_on,):
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise InvalidValue(
                "give_up_on must be an exception class, a tuple of exception classes, or a function, not "
                f"{shown(give_up_on)}"
            )


def check_switch(value: object, name: str) -> bool:
    """Return `value` if it is a bool, else raise `InvalidValue`. The string `"false"` would count as true."""
    if not isinstance(value, bool):
        raise InvalidValue(f"{name} must be True or False, not {shown(value)}")
    return value


def gives_up(give_up_on: GiveUpOn, error: BaseException) -> bool:
    """Whether `error` matches `give_up_on`, and so must not be retried."""
    if isinstance(give_up_on, tuple | type):
        return isinstance(error, give_up_on)
    try:
        return bool(give_up_on(error))
    except Exception:
        logger.exception(
            "the give_up_on function raised an exception, so it is ignored and the usual retries apply"
        )
        return False


def positive_seconds(duration: Duration, what: str) -> float:
    """Return a duration in seconds, or raise `InvalidValue` if it is not above zero."""
    if (seconds := seconds_of(duration, what)) <= 0:
        raise InvalidValue(f"{what} must be > 0 seconds, not {shown(duration)}")
    return seconds


# --- retention ----------------------------------------------------------------------------------------------

_MIN_UNITLESS_SECONDS: Final = 3600
"""Smallest retention in seconds that is accepted without a unit. A smaller number was probably meant as days."""

MAX_RETENTION: Final = timedelta(days=365_000)


def checked_retention(retention: Duration | None, what: str, without: str) -> timedelta | None:
    """Validate a retention and return it as a `timedelta`, or None if it is not set.

    Args:
        retention: The value that the user gave.
        what: The option's name, for error messages.
        without: A phrase for error messages that says what None does for this option.
    """
    if retention is None:
        return None
    seconds = seconds_of(retention, what)
    has_unit = isinstance(retention, timedelta) or (
        isinstance(retention, str) and re.search(r"[^\W\d]|:", retention)
    )
    if seconds <= 0:
        raise InvalidValue(f"{what} must be more than 0, not {shown(retention)}. Passing None {without}.")
    if seconds < _MIN_UNITLESS_SECONDS and not has_unit:
        raise InvalidValue(
            f"{what}={shown(retention)} would keep tasks for only {seconds:g} seconds. Give it a unit: "
            f"'{seconds:g}d' for days, or '{seconds:g}s'."
        )
    return timedelta(seconds=min(seconds, MAX_RETENTION.total_seconds()))


# --- metadata, which a task carries and its children inherit ------------------------------------------------

_MAX_KEYS: Final = 32
_MAX_KEY_CHARS: Final = 200
_MAX_VALUE_CHARS: Final = 2_000


def check_meta(meta: Mapping[str, str]) -> None:
    """Raise `InvalidValue` unless `meta` maps strings to strings, within the size limits and without reserved keys."""
    if not isinstance(meta, Mapping):
        raise InvalidValue(f"meta must be a dict of strings, not {type(meta).__name__}")
    advice = "Pass larger data as an argument of the task."
    if len(meta) > _MAX_KEYS:
        raise InvalidValue(f"meta has {len(meta)} keys, but the maximum is {_MAX_KEYS}. {advice}")
    for key, value in meta.items():
        if len(check_name(key, "a key of meta")) > _MAX_KEY_CHARS or key.startswith(RESERVED):
            raise InvalidValue(
                f"a key of meta must have at most {_MAX_KEY_CHARS} characters, and not begin with "
                f"{RESERVED!r}: {key[:50]!r}"
            )
        if not isinstance(value, str):
            raise InvalidValue(f"meta[{key!r}] must be a string, not {type(value).__name__}")
        if len(check_text(value, f"meta[{key!r}]")) > _MAX_VALUE_CHARS:
            raise InvalidValue(f"meta[{key!r}] is longer than {_MAX_VALUE_CHARS:,} characters. {advice}")


def meta_in(stored: str | None) -> dict[str, str]:
    """Decode a task's stored metadata. Return an empty dict if it is damaged, so that the task can still run."""
    try:
        found = decode(stored or None)
    except raised_by_dura(*UNREADABLE):
        return {}
    return found if isinstance(found, dict) else {}


def stored_meta(meta: Mapping[str, str], inherited: Mapping[str, str]) -> str | None:
    """Validate metadata and return it as JSON for the store, or None if it is empty.

    The key `NOTICE_OF`, which marks a notification task and its descendants, is always taken from
    `inherited`, so that a hook cannot add or remove it.
    """
    own = {key: value for key, value in meta.items() if key != NOTICE_OF}
    check_meta(own)
    if NOTICE_OF in inherited:
        own[NOTICE_OF] = inherited[NOTICE_OF]
    return encode(own, "meta") if own else None
