"""The history of each task name: a row for each recent minute, and for each hour before that.

Cleanup does not touch it. Minutes become hours after three hours, and hours stay for nine days, so a name has at most about 460 rows.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from itertools import groupby
from typing import Any, Final, NamedTuple

from dura.clock import from_text, to_text
from dura.errors import UNREADABLE, raised_by_dura
from dura.store.core.transaction import Transaction

MINUTE: Final = 60.0
HOUR: Final = 3_600.0
DAY: Final = 24 * HOUR
MINUTES_KEPT: Final = 3 * HOUR
HOURS_KEPT: Final = 9 * DAY

_SHORTEST: Final = 0.001
_PER_DOUBLING: Final = 4
"""A histogram has this many buckets from one duration to twice that, so a percentile is within a tenth of the true one."""

_LAST_BUCKET: Final = 200

_CACHED: Final = 2_048
"""The recorder reads the same rows every minute. Nobody changes a period or its histograms."""


class Durations(Counter[int]):
    """A histogram of durations, by the numbers of its buckets."""

    def add(self, seconds: float, count: int = 1) -> None:
        """Count a duration."""
        self[round(_place_of(seconds))] += count

    def add_all(self, other: Durations) -> None:
        """Count the durations of another histogram too."""
        for bucket, count in other.items():
            self[bucket] = self.get(bucket, 0) + count

    def share_above(self, seconds: float) -> float:
        """The part of the durations that is longer."""
        place = _place_of(seconds)
        return sum(count for bucket, count in self.items() if bucket > place) / max(self.total(), 1)

    def percentile(self, part: float) -> float | None:
        """The seconds below which a part of the durations lies; None if there are none."""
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
    f"SELECT {COLUMNS} FROM dura_series WHERE task_name = ? AND ended_at > ? ORDER BY ended_at DESC LIMIT ?"  # noqa: S608 - constants
)
"""The rows of a name that ended after a time, for `periods_of`."""


def periods_of(rows: Iterable[Any]) -> list[Period]:
    """The rows of `LATEST`, the oldest first. Damaged ones are left out."""
    return [*filter(None, (_period_of(*row) for row in rows))][::-1]


def durations_of(stored: Any) -> Durations:
    """A histogram from its parsed JSON."""
    return Durations({min(int(bucket), _LAST_BUCKET): max(int(count), 0) for bucket, count in stored.items()})


def merged(periods: Sequence[Period]) -> Period:
    """One period for several. It has the sums of their counts, and the largest of their other numbers."""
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
    """The periods with hours in place of old minutes, and without the oldest hours."""
    edge = (now - MINUTES_KEPT) // HOUR * HOUR
    old = [each for each in periods if now - HOURS_KEPT < each.ended <= edge]
    return [*by_hour(old), *(each for each in periods if edge < each.ended <= now)]


def replace_periods(tx: Transaction, name: str, before: Sequence[Period], after: Sequence[Period]) -> None:
    """Store how some periods of a name have changed."""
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
    """A stored time, in seconds since 1970."""
    return from_text(stored).timestamp()


def text_at(seconds: float) -> str:
    """The opposite of `seconds_at`."""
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
