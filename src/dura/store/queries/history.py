"""Turns a task name's recorded statistics into the evenly spaced points of a chart.

The rows of `dura_series` cover periods of different lengths, so a row may be divided among several points.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from dura.db.reading import ReadTransaction
from dura.records import History, HistoryPoint, HistoryQuery
from dura.records.history import HistoryPeriod
from dura.records.pools import living
from dura.store.queries.health.judgements import recorded_until
from dura.store.queries.pools import pools
from dura.store.series import (
    DAY,
    HOUR,
    LATEST,
    MINUTE,
    Durations,
    Period,
    periods_of,
    text_at,
)

_LENGTHS: Final[dict[HistoryPeriod, tuple[float, tuple[float, ...]]]] = {
    "1h": (HOUR, (MINUTE, 2 * MINUTE, 5 * MINUTE)),
    "24h": (DAY, (HOUR, 2 * HOUR)),
    "7d": (7 * DAY, (HOUR, 2 * HOUR, 3 * HOUR, 6 * HOUR, 14 * HOUR)),
}
"""For each period of a chart, its length and the lengths that one point may cover, all in seconds."""

_MAX_ROWS: Final = 2_000
"""Maximum number of rows read from `dura_series`, which is more than one task name ever has."""

_DELAY: Final = 2 * MINUTE
"""Seconds that may pass before a pool records what has happened."""

_LONG: Final = 1.5
"""A row that covers more than this many times a point's length gives only an average for that point."""

_WEIGHT: Final = 1_000
"""The weight of one task in a point's histogram. Counts are integers, so they are scaled up before dividing."""


def history(tx: ReadTransaction, query: HistoryQuery) -> History:
    """Return the chart points for a task name. A time without a recorded row counts as idle."""
    length, steps = _LENGTHS[query.period]
    step = next((each for each in steps if length / each <= query.most_points), steps[-1])
    now = tx.moment.timestamp()
    rows = periods_of(tx.rows(LATEST, (query.name, text_at(now - length - step - _DELAY), _MAX_ROWS)))
    rows = rows or periods_of(tx.rows(LATEST, (query.name, "", 1)))
    rows = [row for row in rows if row.began < row.ended <= now + _DELAY]
    until = _known_until(tx, rows, now)
    edge = until if living(pools(tx)) and until >= now - _DELAY else now
    # Leave out a point that has only just begun, because it would show a rate of almost zero.
    end = math.ceil((edge - MINUTE / 2) / step) * step
    starts = [end - length + place * step for place in range(round(length / step))]
    return History(
        query=query,
        points=tuple(_point(rows, start, start + step, until) for start in starts),
        total=_point(rows, end - length, end, until),
        latest_at=_moment(rows[-1].ended) if rows else None,
        supported=tx.records_series,
    )


def _is_unfinished(row: Period) -> bool:
    """Whether work was waiting or running in this period, so that a running pool must record another row."""
    return bool(row.owed or row.running)


def _known_until(tx: ReadTransaction, rows: Sequence[Period], now: float) -> float:
    """Return the Unix time up to which a missing row means that nothing happened, and not that data is missing."""
    last, of_store = rows[-1] if rows else Period(0, 0), recorded_until(tx)
    until = max(last.ended, min(of_store.timestamp(), now) if of_store else 0.0)
    if (until == last.ended and _is_unfinished(last)) or not living(pools(tx)):
        return until
    return max(until, now - _DELAY)  # A running pool records nothing while it is idle.


def _point(rows: Sequence[Period], start: float, end: float, until: float) -> HistoryPoint:
    inside = [row for row in rows if row.began < end and row.ended > start]
    longest = _LONG * (end - start)
    long = [row for row in inside if row.ended - row.began > longest]
    # A row holds the backlog at its end, but an hourly row holds the hour's maximum. So assign a row to the
    # point that contains its middle, or its end if the row is much longer than a point.
    seen = [row for row in inside if start < (row.ended if row in long else _middle(row)) <= end]
    seen = seen or [row for row in inside if row not in long]
    recorded = max(min(end, until) - start, 0.0)

    def count(field: str) -> int:
        return sum(_share(getattr(row, field), row, start, end) for row in inside)

    ran = Durations()
    for row in inside:
        # Fall back to `took`, because the execution time of a parked task is only known from its steps.
        timed = row.ran or row.took
        if (completed := _share(row.completed, row, start, end)) and timed.total():
            for bucket, tasks in timed.items():
                ran[bucket] += math.ceil(_WEIGHT * tasks * completed / timed.total())
    return HistoryPoint(
        began_at=_moment(start),
        ended_at=_moment(end),
        recorded_seconds=recorded,
        averaged=bool(long),
        arrived=count("arrived"),
        completed=count("completed"),
        failed=count("failed"),
        failed_attempts=count("failed_attempts"),
        cancelled=count("cancelled"),
        ran_median=ran.percentile(0.5),
        ran_p95=ran.percentile(0.95),
        backlog=max((row.owed for row in seen), default=0 if recorded and not long else None),
        running=max((row.running for row in seen), default=0),
        waited_seconds=max((row.waited_seconds for row in seen), default=0),
    )


def _middle(row: Period) -> float:
    return (row.began + row.ended) / 2


def _share(count: int, row: Period, start: float, end: float) -> int:
    """Return the part of a row's `count` that falls between `start` and `end`.

    The rounding ensures that the parts of all points add up to `count`.
    """

    def until(moment: float) -> int:
        return round(count * min(max((moment - row.began) / (row.ended - row.began), 0.0), 1.0))

    return until(end) - until(start)


def _moment(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
