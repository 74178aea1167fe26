"""When a schedule is due: `Cron` and `Every`, and what becomes of due times that have passed."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final, Literal, get_args

from dura.checks import check_name, check_seconds
from dura.errors import InvalidValue, shown

Missed = Literal["once", "all", "skip"]

_LATE: Final = timedelta(minutes=1)
"""A due time counts as missed once it is longer ago than this."""

_BATCH: Final = 100
"""The most missed times that one transaction makes up for."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SHORTEST_SECONDS: Final = 0.1
_LONGEST_DAYS: Final = 366


@dataclass(frozen=True, slots=True)
class Cron:
    """The times of a cron expression. Changes to and from summer time behave as in Debian's cron.

    Args:
        expression: Minute, hour, day of the month, month and day of the week, for example `0 2 * * MON-FRI`.
        tz: The name of its time zone, for example `Europe/Berlin`.
        missed: What to do about times at which no worker ran: run `once` for all of them, run `all`, or `skip` them.
    """

    expression: str
    _: KW_ONLY
    tz: str = "UTC"
    missed: Missed = "once"

    def __post_init__(self) -> None:
        check_name(self.expression, "expression")
        check_name(self.tz, "tz")
        _check_missed(self.missed)
        self.after(_EPOCH)

    def after(self, moment: datetime) -> datetime:
        """The first due time after a moment, in UTC."""
        from cronsim import CronSim, CronSimError  # `import dura` loads only the standard library.

        local = moment.astimezone(_zone(self.tz))
        try:
            times = CronSim(self.expression, local)
        except (CronSimError, ValueError) as error:
            raise InvalidValue(
                f"{shown(self.expression)} is not a cron expression: {str(error).lower()}. Write minute, hour, day of the "
                "month, month and day of the week, for example '0 2 * * *'."
            ) from None
        for time in times:
            # In the hour that is repeated in autumn, cronsim may begin with a time of its first pass.
            if (due := time.astimezone(UTC)) > moment:
                return due
        raise InvalidValue(
            f"the cron expression {self.expression!r} is never due. Check its days and months."
        )


@dataclass(frozen=True, slots=True)
class Every:
    """Times at a fixed interval. They are counted from midnight UTC of 1 January 1970, so that restarts do not move them.

    Args:
        interval: In seconds or as a timedelta, from 0.1 seconds to 366 days.
        missed: As for `Cron`.
    """

    interval: float | timedelta
    _: KW_ONLY
    missed: Missed = "once"

    def __post_init__(self) -> None:
        if not _SHORTEST_SECONDS <= check_seconds(self.seconds, "interval") <= _LONGEST_DAYS * 86_400:
            raise InvalidValue(
                f"interval must be from {_SHORTEST_SECONDS} seconds to {_LONGEST_DAYS} days, not {shown(self.interval)}"
            )
        _check_missed(self.missed)

    @property
    def seconds(self) -> float:
        """The interval in seconds."""
        return self.interval.total_seconds() if isinstance(self.interval, timedelta) else self.interval

    def after(self, moment: datetime) -> datetime:
        """The first due time after a moment, in UTC."""
        interval = timedelta(seconds=self.seconds)
        return _EPOCH + ((moment - _EPOCH) // interval + 1) * interval


def times_to_run(timing: Cron | Every, due: datetime, now: datetime) -> tuple[list[datetime], datetime]:
    """Of the times from `due`, which has come, until `now`: those that get a task. Also returns the next due time."""
    if timing.missed == "all":
        times: list[datetime] = []
        while due <= now and len(times) < _BATCH:
            times.append(due)
            due = timing.after(due)
        return times, due
    latest = _latest(timing, due, now)
    skipped = timing.missed == "skip" and now - latest > _LATE
    return [] if skipped else [latest], timing.after(now)


def _latest(timing: Cron | Every, due: datetime, until: datetime) -> datetime:
    """The last due time up to `until`. A binary search, since millions may have passed."""
    while (following := timing.after(due)) <= until:
        middle = following + (until - following) / 2
        later = timing.after(middle)
        due, until = (later, until) if later <= until else (following, middle)
    return due


def _zone(name: str) -> tzinfo:
    if name == "UTC":
        return UTC  # Also on systems without a database of time zones.
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise InvalidValue(
            f"there is no time zone {shown(name)}. Use a name like 'Europe/Berlin'. If this system has no time zones, "
            "install the package tzdata."
        ) from None


def _check_missed(missed: object) -> None:
    if not isinstance(missed, str) or missed not in get_args(Missed):
        raise InvalidValue(f"missed must be 'once', 'all' or 'skip', not {shown(missed)}")
