"""When a schedule is due: `Cron` and `Every`, and what becomes of due times that have passed."""

from __future__ import annotations

import re
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from typing import TYPE_CHECKING, Final, Literal, get_args

from dura.checks import check_name, seconds_of
from dura.errors import InvalidValue, shown
from dura.text.durations import Duration
from dura.timing.cron_syntax import split_zone, standard
from dura.timing.cron_words import in_words
from dura.timing.zones import zone_in_words, zone_name, zone_of

if TYPE_CHECKING:
    from cronsim import CronSim

Missed = Literal["once", "all", "skip"]
Overlap = Literal["allow", "skip"]

_LATE: Final = timedelta(minutes=1)
"""A due time counts as missed once it is longer ago than this."""

_BATCH: Final = 100
"""The most missed times that one transaction makes up for."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SHORTEST_SECONDS: Final = 0.1
_LONGEST_DAYS: Final = 366


@dataclass(frozen=True, slots=True, init=False)
class Cron:
    """The times of a cron expression. Changes to and from summer time behave as in Debian's cron.

    Args:
        expression: Minute, hour, day of the month, month and day of the week, for example `0 2 * * MON-FRI`, or a macro such
            as `@daily`. With six fields, the first is the second: `0 9 * * * *` is due every hour.
        tz: Its time zone, by name or as a `ZoneInfo`, for example `Europe/Berlin`.
        missed: What to do about times at which no worker ran: run `once` for all of them, run `all`, or `skip` them.
        overlap: What to do about a due time while an earlier task of the schedule has not ended: `allow` another one, or `skip` it.
    """

    expression: str
    """In the spelling that is stored: `0 0 * * *` for `@daily`."""
    _: KW_ONLY
    tz: str
    """The zone's IANA name."""
    missed: Missed
    overlap: Overlap

    def __init__(
        self,
        expression: str,
        *,
        tz: str | tzinfo = "UTC",
        missed: Missed = "once",
        overlap: Overlap = "allow",
    ) -> None:
        fields, own_zone = split_zone(check_name(expression, "expression"))
        zone = zone_name(tz)
        if own_zone and zone not in (own_zone, "UTC"):
            raise InvalidValue(
                f"{shown(expression)} has another time zone than tz={zone!r}. Remove one of them."
            )
        _check_rules(missed, overlap)
        object.__setattr__(self, "expression", standard(fields))
        object.__setattr__(self, "tz", own_zone or zone)
        object.__setattr__(self, "missed", missed)
        object.__setattr__(self, "overlap", overlap)
        self.after(_EPOCH)

    @property
    def description(self) -> str:
        """When it is due, in words: `every day at 02:00 (Europe/Berlin)`."""
        return f"{in_words(self._parsed())} ({zone_in_words(self.tz)})"

    def after(self, moment: datetime) -> datetime:
        """The first due time after a moment, in UTC."""
        from cronsim import CronSim

        parsed, fields = self._parsed(), self.expression.split()
        if len(fields) == 6 and len(parsed.hours) == 24:
            fields[2] = "*"  # Quartz writes `0/1` for it.
        # With six fields, cronsim would skip a time that spring leaves out, and give one that autumn repeats twice.
        # So it only gets the minutes.
        seconds = [timedelta(seconds=second) for second in sorted(parsed.seconds)]
        start = (moment.astimezone(UTC) - seconds[-1]).astimezone(zone_of(self.tz))
        for minute in CronSim(" ".join(fields[-5:]), start):
            for second in seconds:
                # In the hour that is repeated in autumn, cronsim may begin with a time of its first pass.
                if (due := minute.astimezone(UTC) + second) > moment:
                    return due
        raise InvalidValue(
            f"the cron expression {self.expression!r} is never due. Check its days and months."
        )

    def _parsed(self) -> CronSim:
        from cronsim import CronSim, CronSimError  # `import dura` loads only the standard library.

        try:
            return CronSim(self.expression, _EPOCH)
        except (CronSimError, ValueError) as error:
            raise InvalidValue(
                f"{shown(self.expression)} is not a cron expression: {str(error).lower()}. Write minute, hour, day of the "
                "month, month and day of the week, for example '0 2 * * *'. With six fields, the first is the second."
            ) from None


@dataclass(frozen=True, slots=True, init=False)
class Every:
    """Times at a fixed interval. They are counted from midnight UTC of 1 January 1970, so that restarts do not move them.

    Args:
        interval: In seconds, as a timedelta or as text such as `15m`, from 0.1 seconds to 366 days.
        missed: As for `Cron`.
        overlap: As for `Cron`.
    """

    interval: float | timedelta
    _: KW_ONLY
    missed: Missed
    overlap: Overlap

    def __init__(self, interval: Duration, *, missed: Missed = "once", overlap: Overlap = "allow") -> None:
        seconds = seconds_of(_bare_interval(interval) if isinstance(interval, str) else interval, "interval")
        if not _SHORTEST_SECONDS <= seconds <= _LONGEST_DAYS * 86_400:
            raise InvalidValue(
                f"interval must be from {_SHORTEST_SECONDS} seconds to {_LONGEST_DAYS} days, not {shown(interval)}"
            )
        _check_rules(missed, overlap)
        object.__setattr__(self, "interval", interval if isinstance(interval, int | timedelta) else seconds)
        object.__setattr__(self, "missed", missed)
        object.__setattr__(self, "overlap", overlap)

    @property
    def seconds(self) -> float:
        """The interval in seconds."""
        return self.interval.total_seconds() if isinstance(self.interval, timedelta) else self.interval

    @property
    def description(self) -> str:
        """When it is due, in words and without rounding: `every 1h 30m`."""
        interval = timedelta(seconds=self.seconds)
        seconds = f"{interval.seconds % 60}.{interval.microseconds:06}".rstrip("0").rstrip(".")
        parts = (
            f"{interval.days}d",
            f"{interval.seconds // 3600}h",
            f"{interval.seconds // 60 % 60}m",
            f"{seconds}s",
        )
        return " ".join(("every", *(part for part in parts if part[:-1] != "0")))

    def after(self, moment: datetime) -> datetime:
        """The first due time after a moment, in UTC."""
        interval = timedelta(seconds=self.seconds)
        return _EPOCH + ((moment - _EPOCH) // interval + 1) * interval


def next_times(timing: Cron | Every, due: datetime, now: datetime) -> tuple[datetime, ...]:
    """The time at which a schedule is `due`, which may have passed, and the two after it that have not."""
    second = timing.after(max(due, now))
    return due, second, timing.after(second)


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


def _bare_interval(text: str) -> str:
    """The duration in `every 15m`. Months and years are refused: as 30 and 365 days, they would drift through the calendar."""
    if re.search(r"(?i)\d\s*(mo|y)|^\s*P[^T]*M", text):
        raise InvalidValue(
            f"the interval {shown(text)} has two readings. Write Cron('@monthly') or Cron('@yearly') to follow the calendar, "
            "or the number of days, for example '30d'."
        )
    if re.search(r"[*?]|@(?!every)", text):
        raise InvalidValue(f"{shown(text)} is not an interval. Write Cron({shown(text)}).")
    return re.sub(r"(?i)^\s*@?every\s+", "", text)


def _check_rules(missed: object, overlap: object) -> None:
    if not isinstance(missed, str) or missed not in get_args(Missed):
        raise InvalidValue(f"missed must be 'once', 'all' or 'skip', not {shown(missed)}")
    if not isinstance(overlap, str) or overlap not in get_args(Overlap):
        raise InvalidValue(f"overlap must be 'allow' or 'skip', not {shown(overlap)}")
