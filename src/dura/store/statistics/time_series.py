"""Stores statistics per task name: one row, a "period", for each recent minute and each earlier hour.

Cleanup does not touch these rows. Minutes are merged into hours after three hours, and hours are kept for
nine days, so a name has at most about 460 rows.
"""

import json
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from itertools import groupby
from typing import Any, Final, NamedTuple

from dura.base.clock import from_text, to_text
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura

MINUTE: Final = 60.0
HOUR: Final = 3_600.0
DAY: Final = 24 * HOUR
MINUTES_KEPT: Final = 3 * HOUR
HOURS_KEPT: Final = 9 * DAY

_SHORTEST: Final = 0.001
_PER_DOUBLING: Final = 4
"""Histogram buckets per doubling of the duration. With four, a percentile is accurate to within 10%."""

_LAST_BUCKET: Final = 200

_CACHED: Final = 2_048
"""Size of the caches of parsed rows, which are read again every minute. Never mutate a cached histogram."""


class RemovedCounts(NamedTuple):
    """One of the two resolutions in which `dura_removed_counts` counts what cleanup has removed."""

    seconds: int
    chars: int
    """How many characters of a stored time name its period."""
    kept_seconds: float


REMOVED_BY_HOUR: Final = RemovedCounts(3_600, 13, 8 * DAY)
REMOVED_LATELY: Final = RemovedCounts(10, 18, HOUR + MINUTE)


class Durations(Counter[int]):
    """A histogram of durations, which maps the number of each logarithmic bucket to its count."""

    def add(self, seconds: float, count: int = 1) -> None:
        self[round(_place_of(seconds))] += count

    def add_all(self, other: Durations) -> None:
        """Add the counts of another histogram to this one."""
        for bucket, count in other.items():
            self[bucket] = self.get(bucket, 0) + count

    def share_above(self, seconds: float) -> float:
        """Return the fraction of the durations that are longer than `seconds`."""
        place = _place_of(seconds)
        return sum(count for bucket, count in self.items() if bucket > place) / max(self.total(), 1)

    def percentile(self, part: float) -> float | None:
        """Return the duration in seconds at the quantile `part` (0 to 1), or None if the histogram is empty."""
        left = part * self.total()
        for bucket in sorted(self):
            if (left := left - self[bucket]) <= 0:
                return _seconds_of(bucket)
        return None


class Period(NamedTuple):
    """A row of `dura_series`, whose migration explains the fields. Times are seconds since 1970."""

    began: float
    ended: float
    arrived: int = 0
    most_arrived: int = 0
    completed: int = 0
    failed: int = 0
    failed_attempts: int = 0
    cancelled: int = 0
    owed: int = 0
    running: int = 0
    waited_seconds: int = 0
    failing_seconds: int = 0
    life_seconds: int = 0
    ran: Durations = Durations()
    took: Durations = Durations()


_NUMBERS: Final = Period._fields[2:-2]
_SUMS: Final = frozenset({"arrived", "completed", "failed", "failed_attempts", "cancelled"})

COLUMNS: Final = ", ".join(("began_at", "ended_at", *Period._fields[2:]))

LATEST: Final = (
    f"SELECT {COLUMNS} FROM dura_series WHERE task_name = ? AND ended_at > ? ORDER BY ended_at DESC LIMIT ?"  # noqa: S608
)
"""Selects a task name's rows that ended after a given time, newest first. `periods_of` parses them."""


def periods_of(rows: Iterable[Any]) -> list[Period]:
    """Parse the rows of `LATEST` into periods, oldest first. Damaged rows are skipped."""
    return [*filter(None, (_period_of(*row) for row in rows))][::-1]


def durations_of(stored: Any) -> Durations:
    """A histogram from its parsed JSON."""
    return Durations({min(int(bucket), _LAST_BUCKET): max(int(count), 0) for bucket, count in stored.items()})


def merged(periods: Sequence[Period]) -> Period:
    """Merge periods into one, by adding their counts and histograms, and taking the maximum of other fields."""
    numbers = ((sum if name in _SUMS else max)(getattr(each, name) for each in periods) for name in _NUMBERS)
    ran, took = Durations(), Durations()
    for each in periods:
        ran.add_all(each.ran)
        took.add_all(each.took)
    began, ended = min(each.began for each in periods), max(each.ended for each in periods)
    return Period._make((began, ended, *numbers, ran, took))


def by_hour(periods: Sequence[Period]) -> list[Period]:
    """Merge the periods that ended in the same hour."""
    return [merged([*alike]) for _, alike in groupby(periods, lambda each: math.ceil(each.ended / HOUR))]


def rolled_up(periods: Sequence[Period], now: float) -> list[Period]:
    """Return the periods with old minutes merged into hours, and without those older than `HOURS_KEPT`."""
    edge = (now - MINUTES_KEPT) // HOUR * HOUR
    old = [each for each in periods if now - HOURS_KEPT < each.ended <= edge]
    return [*by_hour(old), *(each for each in periods if edge < each.ended <= now)]


def record_removed(tx: Transaction, rows: Sequence[tuple[int, str, int, int]]) -> None:
    """Add `(seconds, period, completed, failed)` to the counts of the tasks that cleanup has removed."""
    tx.executemany(
        """
        INSERT INTO dura_removed_counts (seconds, period, completed, failed) VALUES (?, ?, ?, ?)
        ON CONFLICT (seconds, period) DO UPDATE SET completed = dura_removed_counts.completed + excluded.completed,
            failed = dura_removed_counts.failed + excluded.failed
        """,
        rows,
    )


def replace_periods(tx: Transaction, name: str, before: Sequence[Period], after: Sequence[Period]) -> None:
    """Replace the stored periods `before` of a task name with `after`, writing only the rows that differ."""
    old, new = ({each.ended: each for each in periods} for periods in (before, after))
    tx.executemany(
        "DELETE FROM dura_series WHERE task_name = ? AND ended_at = ?",
        [(name, text_at(ended)) for ended in old if old[ended] != new.get(ended)],
    )
    tx.executemany(
        f"INSERT INTO dura_series (task_name, {COLUMNS}) VALUES (?{', ?' * len(Period._fields)}) "  # noqa: S608 - constants
        "ON CONFLICT (task_name, ended_at) DO NOTHING",
        [
            (name, text_at(each.began), text_at(ended), *each[2:-2], _written(each.ran), _written(each.took))
            for ended, each in new.items()
            if each != old.get(ended)
        ],
    )


def seconds_at(stored: str) -> float:
    """Convert a stored timestamp to seconds since 1970."""
    return from_text(stored).timestamp()


def text_at(seconds: float) -> str:
    """Convert seconds since 1970 to a stored timestamp."""
    return to_text(datetime.fromtimestamp(seconds, UTC))


def _place_of(seconds: float) -> float:
    return math.log2(max(seconds, _SHORTEST) / _SHORTEST) * _PER_DOUBLING


def _seconds_of(bucket: int) -> float:
    return float(_SHORTEST * 2 ** (bucket / _PER_DOUBLING))


@lru_cache(_CACHED)
def _period_of(began: str, ended: str, *rest: Any) -> Period | None:
    try:
        numbers = [max(int(each), 0) for each in rest[:-2]]
        return Period._make(
            (seconds_at(began), seconds_at(ended), *numbers, _read(rest[-2]), _read(rest[-1]))
        )
    except raised_by_dura(*UNREADABLE):
        return None


@lru_cache(_CACHED)
def _read(text: str) -> Durations:
    return durations_of(json.loads(text))


def _written(durations: Durations) -> str:
    return json.dumps(dict(sorted(durations.items())), separators=(",", ":"))
