"""Times as the store has them: UTC text of fixed width, which sorts by time.

Everything that depends on the time takes `now` as an argument, which `present` gives.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from typing import Any, Final

Clock = Callable[[], datetime]
"""Returns the present time; a naive datetime counts as UTC."""

FOREVER: Final = "9999-12-31T23:59:59.999999+00:00"
"""When a wait without a deadline is due."""

_LAST: Final = "9999-12-31T23:59:59.999998+00:00"
"""The latest due time that is not FOREVER."""

_LATEST: Final = datetime.max.replace(tzinfo=UTC)

FREEZEGUN: Final = "freezegun.api"
"""The module of freezegun. While a test is frozen, it replaces the clocks, `date` and `datetime` among the globals of all modules."""

monotonic: Final[Callable[[], float]] = partial(
    getattr(sys.modules.get(FREEZEGUN), "real_monotonic", time.monotonic)
)
"""`time.monotonic` for what waits in a sandbox. It keeps running under freezegun, which does not look into a `partial`."""


def unfrozen(kind: Any) -> Any:
    """Return `date` or `datetime` for the subclass that freezegun puts in its place, and anything else as it is."""
    return kind.__bases__[0] if isinstance(kind, type) and kind.__module__ == FREEZEGUN else kind


def system_clock() -> datetime:
    """The machine's wall clock, in UTC."""
    return datetime.now(UTC)


_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - in UTC, like all that is naive here


@lru_cache(256)
def _written(second: int) -> str:
    """A second since the epoch as text. Cached, because formatting takes as long as a small statement."""
    return (_EPOCH + timedelta(seconds=second)).isoformat()


@lru_cache(256)
def _read(text: str) -> int:
    """The second since the epoch that `_written` gives as this text."""
    return (datetime.fromisoformat(text) - _EPOCH) // timedelta(seconds=1)


def present(clock: Clock) -> str:
    """The clock's time, in the store's format."""
    if clock is not system_clock:
        return to_text(clock())
    second, nanosecond = divmod(time.time_ns(), 1_000_000_000)
    return f"{_written(second)}.{nanosecond // 1000:06}+00:00"


def to_text(moment: datetime) -> str:
    """Write a moment in the store's format, for example `2026-01-01T00:00:00.000000+00:00`."""
    if moment.tzinfo is not None:
        if moment.tzinfo is not UTC:
            moment = moment.astimezone(UTC)
        # Python takes as long to write an offset as all the rest.
        moment = moment.replace(tzinfo=None)
    return f"{moment.isoformat(timespec='microseconds')}+00:00"


def from_text(text: str) -> datetime:
    """Read a time in the store's format. Raises ValueError for other text."""
    return datetime.fromisoformat(text)


def add_seconds(moment: str, seconds: float) -> str:
    """The time `seconds` after a time in the store's format, or before it. It stays within the calendar, and before FOREVER."""
    try:
        later = _read(moment[:19]) * 1_000_000 + int(moment[20:26]) + round(seconds * 1_000_000)
        second, microsecond = divmod(later, 1_000_000)
        return min(f"{_written(second)}.{microsecond:06}+00:00", _LAST)
    except OverflowError:
        return _LAST if seconds > 0 else to_text(datetime.min.replace(tzinfo=UTC))


def microseconds(moment: str) -> int:
    """Microseconds since 1970."""
    return _read(moment[:19]) * 1_000_000 + int(moment[20:26])


def seconds_between(earlier: str, moment: str) -> float:
    """Seconds from `earlier` to `moment`; negative if `moment` comes first."""
    return (from_text(moment) - from_text(earlier)).total_seconds()


def moment_or_never(text: str | None) -> datetime | None:
    """A stored time as a datetime; None for NULL and FOREVER."""
    if text is None or text == FOREVER:
        return None
    return min(from_text(text), _LATEST)
