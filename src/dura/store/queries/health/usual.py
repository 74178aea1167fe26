"""What the tasks of a name usually do, learnt from its series.

The usual of a number is its worst hour on an ordinary day, or on the latest day if that was worse. So one bad day is forgotten a day
later, and a lasting change becomes the usual after twelve hours. Waits are the exception: the hours of an incident do not count for them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import groupby
from statistics import median_low
from typing import Final, NamedTuple

from dura.store.queries.read_transaction import ReadTransaction
from dura.store.upkeep.series import (
    DAY,
    LATEST,
    MINUTE,
    MINUTES_KEPT,
    Durations,
    Period,
    by_hour,
    merged,
    periods_of,
)

WINDOW: Final = 600.0
"""How long "lately" is, and how long any work may wait."""

TIMES: Final = 3.0
"""How many times worse than usual is a symptom."""

LINE: Final = 10
"""How many tasks make a line. Fewer may wait for a key as long as its holder likes."""

RECURRING: Final = 3
"""On how many days long waits must come and go to be a habit, such as a nightly batch."""

LEARNT_AFTER: Final = DAY / 2
"""How old a period has to be to count as usual. Of a series that is younger than a day, the older half counts."""

PARTS: Final = (0.5, 0.75, 0.9, 0.95)
"""The percentiles of durations that are learnt."""

SAMPLE: Final = 30
"""How many durations give a percentile that can be compared."""


class Usual(NamedTuple):
    """The default is that of a name without a history."""

    completed: int = 0
    """How many completed tasks it rests on."""
    until: float = 0.0
    """When the last of them completed."""
    retries: float = 0.0
    """Failed attempts that were retried, per completed task."""
    failed: float = 0.0
    """The share of its tasks that fail for good."""
    most_arrived: int = 0
    owed: int = 0
    waited: float = 0.0
    """The longest wait in the line in nine hours of ten, or at a daily peak."""
    failing: float = 0.0
    life: float = 0.0
    """The longest time from a spawn to its completion. It stands in for `Lives` where an older pool has recorded."""
    least_life: float = 0.0
    """The same in the quickest hour."""
    ran: Sequence[float] = ()
    """The durations at `PARTS`."""
    took: Sequence[float] = ()


class Incident(NamedTuple):
    """A time in which the line of a name was stuck or grew, or its tasks only failed."""

    began: float
    ended: float


def name_usual(tx: ReadTransaction, name: str) -> Usual:
    """Return what is usual for a name, by all of its recorded tasks. It takes one statement."""
    periods = periods_of(tx.rows(LATEST, (name, "", 10_000))) if tx.records_series else []
    return usual_of(periods, tx.moment.timestamp(), ())


def days_among(times: Sequence[float]) -> list[float]:
    """Of ascending times, those that come almost a day or more after the previous one that is returned."""
    found: list[float] = []
    for at in times:
        if not found or at - found[-1] >= 0.8 * DAY:
            found.append(at)
    return found


def learning_edge(periods: Sequence[Period], now: float, unwell_since: float | None) -> float:
    """The time up to which the series shows what is usual."""
    edge = now - min(LEARNT_AFTER, (now - periods[0].began) / 2)
    if unwell_since is not None:
        edge = min(edge, unwell_since)
    # Of a line that is cut in two, only the tasks with the shortest waits would be learnt.
    for each in reversed(periods):
        if each.ended <= edge:
            if each.owed < max(LINE, each.completed) or each.ended < max(edge - MINUTE, now - MINUTES_KEPT):
                break
            edge = each.began
    return max(edge, now - LEARNT_AFTER)


def usual_of(periods: Sequence[Period], edge: float, incidents: Sequence[Incident]) -> Usual:
    """Learn from the periods that ended up to a time. Only days on which tasks completed count."""
    old = [each for each in periods if each.ended <= edge]
    if not any(each.completed for each in old):
        return Usual()
    # The first day takes the odd hours, which alone might lack its peak.
    first = max((edge - old[0].began) // DAY - 1, 0)
    grouped = (
        [*hours] for _, hours in groupby(by_hour(old), lambda each: min((edge - each.ended) // DAY, first))
    )
    days = [hours for hours in grouped if any(each.completed for each in hours)]
    totals = [merged(hours) for hours in days]
    total = merged(totals)

    def ordinary(of_day: Callable[[Period], float]) -> float:
        return _ordinary([*map(of_day, totals)])

    calm = _without(incidents, days)
    return Usual(
        completed=total.completed,
        until=max(each.ended for each in old if each.completed),
        retries=ordinary(lambda day: max(day.failed_attempts - day.failed, 0) / day.completed),
        failed=median_low(day.failed / (day.failed + day.completed) for day in totals),
        most_arrived=int(ordinary(lambda day: day.most_arrived)),
        owed=int(_ordinary([max(each.owed for each in hours) for hours in calm] or [0])),
        waited=_usual_wait(calm, lambda hour: hour.waited_seconds),
        failing=_usual_wait(calm, lambda hour: hour.failing_seconds),
        life=total.life_seconds,
        least_life=min(each.life_seconds for hours in days for each in hours if each.completed),
        ran=_slowest([[each.ran for each in hours] for hours in days]),
        took=_slowest([[each.took for each in hours] for hours in days]),
    )


def _without(incidents: Sequence[Incident], days: Sequence[Sequence[Period]]) -> list[list[Period]]:
    """The days without the hours of incidents. Short incidents that keep coming back are a habit, and stay."""
    short = [each for each in incidents if each.ended - each.began < LEARNT_AFTER]
    if len(days_among([each.began for each in short])) >= RECURRING:
        incidents = [each for each in incidents if each not in short]
    calm = (
        [hour for hour in hours if not any(hour.began < to and since < hour.ended for since, to in incidents)]
        for hours in days
    )
    return [*filter(None, calm)]


def _usual_wait(days: Sequence[Sequence[Period]], of_hour: Callable[[Period], float]) -> float:
    """The 90th percentile of the hours' longest waits, or the peak that most of several days have reached."""
    if not days:
        return 0.0
    # A wait that never ended is not usual.
    longest = max(hour.life_seconds for hours in days for hour in hours)
    waits = sorted(of_hour(hour) for hours in days for hour in hours)
    daily = median_low(max(map(of_hour, hours)) for hours in days) if len(days) > 1 else 0.0
    return min(max(waits[int(0.9 * len(waits))], daily), longest)


def _ordinary(by_day: Sequence[float]) -> float:
    return max(median_low(by_day), by_day[-1])


def _slowest(days: Sequence[Sequence[Durations]]) -> list[float]:
    """The percentiles of the slowest hours. Hours and days with few tasks are put together."""
    if sum(each.total() for hours in days for each in hours) < SAMPLE * len(days):
        days = [[each for hours in days for each in hours]]
    samples = [found for hours in days if (found := _samples(hours))]
    if not samples:
        return []
    return [
        _ordinary([max(each.percentile(part) or 0.0 for each in day) for day in samples]) for part in PARTS
    ]


def _samples(hours: Sequence[Durations]) -> list[Durations]:
    found, rest = [], Durations()
    for each in hours:
        rest.update(each)
        if rest.total() >= SAMPLE:
            found.append(rest)
            rest = Durations()
    if found:
        found[-1].update(rest)
    return found or ([rest] if rest else [])
