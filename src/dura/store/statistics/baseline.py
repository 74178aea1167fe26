"""Learns what is usual for the tasks of a name, from its history in `dura_series` and from their lifetimes.

The usual value of a measure is its value in the worst hour of an ordinary day, or of the latest day if that
was worse. So one bad day is forgotten a day later, and a lasting change becomes usual after twelve hours.
Lines of waiting tasks and failed tasks are the exception: for these, only a level that most days have reached
counts as usual.

A task's "life" is the time from its first start to its end. `dura_series` has only the longest life of each
period, so a histogram of lives is stored in the name's `Judgement`. Tasks that ended while the name was stuck
are left out, unless that has recurred for days. Tasks with a wait that timed out are also left out.
"""

import math
from collections.abc import Callable, Sequence
from itertools import groupby
from statistics import median_low
from typing import Final, NamedTuple

from dura.db.read_transaction import ReadTransaction
from dura.store.statistics import time_series
from dura.store.statistics.time_series import DAY, HOURS_KEPT, Durations, Period, by_hour, merged

WINDOW: Final = 600.0
"""The span in seconds that the health rules treat as recent. Any work may wait this long without being late."""

FELT_WAIT: Final = 120.0
"""A wait in the backlog of fewer seconds than this is harmless, however unusual it is."""

TIMES: Final = 3.0
"""The factor by which a measure must be worse than usual to cause a symptom."""

LINE: Final = 10
"""The minimum number of waiting tasks that count as a backlog.

Fewer tasks than this may wait for a concurrency limit's key indefinitely without causing a symptom.
"""

LEARNT_AFTER: Final = DAY / 2
"""The age in seconds from which a recorded period becomes part of the baseline.

If the history is shorter than a day, its older half is used.
"""

PARTS: Final = (0.5, 0.75, 0.9, 0.95)
"""The percentiles of durations that are learnt."""

SAMPLE: Final = 30
"""The minimum number of durations needed for a percentile that is reliable enough to compare."""

_ALL_PERIODS: Final = 10_000


class Usual(NamedTuple):
    """The baseline of one task name, learnt from its history. The defaults describe a name without history."""

    completed: int = 0
    """The number of completed tasks that the baseline was learnt from."""
    until: float = 0.0
    """The Unix time at which the last recorded period with such a completed task ended."""
    failed: float = 0.0
    """The fraction of the tasks that fail permanently."""
    most_arrived: int = 0
    owed: int = 0
    waited: float = 0.0
    """The usual peak of the time that work waits in the backlog, in seconds."""
    failing: float = 0.0
    """The usual peak of the time for which a task keeps failing without progress, in seconds."""
    least_life: float = 0.0
    """The longest time from a spawn to its completion, in the hour in which that time was lowest."""
    ran: Sequence[float] = ()
    """The usual execution times in seconds, one for each percentile in `PARTS`."""
    took: Sequence[float] = ()


def name_usual(tx: ReadTransaction, name: str) -> Usual:
    """Return what is usual for a name, judging by all of its recorded tasks. This costs one statement."""
    return usual_of(series_of(tx, name), math.inf)


def series_of(tx: ReadTransaction, name: str) -> list[Period]:
    """Return the recorded statistics of a task name, with one `Period` for each span of time, oldest first."""
    return time_series.periods_of(tx.rows(time_series.LATEST, (name, "", _ALL_PERIODS)))


def learning_edge(periods: Sequence[Period], now: float) -> float:
    """Return the time that splits a name's history in two.

    The periods before this time show what is usual, and the periods after it are judged.
    """
    return max((periods[0].began + now) / 2, now - LEARNT_AFTER)


def usual_of(periods: Sequence[Period], edge: float) -> Usual:
    """Compute a task name's baseline from the periods that ended at or before the Unix time `edge`.

    Only the days on which tasks completed are used.
    """
    old = [each for each in periods if each.ended <= edge]
    if not any(each.completed for each in old):
        return Usual()
    edge = min(edge, periods[-1].ended)
    # Merge the leftover hours into the oldest full day. As a day of their own, they might lack the daily
    # peak.
    first = max((edge - old[0].began) // DAY - 1, 0)
    grouped = (
        [*hours] for _, hours in groupby(by_hour(old), lambda each: min((edge - each.ended) // DAY, first))
    )
    days = [hours for hours in grouped if any(each.completed for each in hours)]
    totals = [merged(hours) for hours in days]
    total = merged(totals)
    # A line of waiting tasks that has not cleared yet never counts as usual, however long it has lasted.
    calm = (each for each in periods if each.waited_seconds < FELT_WAIT and each.owed < LINE + each.completed)
    calm_at = max((each.ended for each in calm), default=0.0)
    settled = [[each if each.ended <= calm_at else Period(0, 0) for each in hours] for hours in days]
    # The store cannot tell how long every task has executed (see `TimedTask.is_measured`). If it can tell for
    # only a few, their durations are not typical of the name.
    is_measured = total.ran.total() >= min(total.completed / 2, LINE)
    return Usual(
        completed=total.completed,
        until=max(each.ended for each in old if each.completed),
        failed=median_low(map(_failed_share, days)),
        most_arrived=int(_ordinary([day.most_arrived for day in totals])),
        owed=median_low(max(each.owed for each in hours) for hours in settled),
        waited=_peak(settled, lambda hour: hour.waited_seconds),
        # The usual time of failing cannot be longer than the longest life of a task that has completed.
        failing=min(_peak(days, lambda hour: hour.failing_seconds), total.life_seconds),
        least_life=min(each.life_seconds for hours in days for each in hours if each.completed),
        ran=_slowest([[each.ran for each in hours] for hours in days]) if is_measured else (),
        took=_slowest([[each.took for each in hours] for hours in settled]),
    )


def fails_too_often(failed: int, completed: int, share: float) -> bool:
    """Whether far more tasks have failed than the usual `share`.

    The failed share must reach three times `share`, or the midpoint between `share` and 1 if that is lower.
    It must also be more than chance can explain.
    """
    tasks = failed + completed
    beyond_chance = share * tasks + TIMES * math.sqrt(share * tasks) + TIMES
    return failed >= max(min(TIMES * share, (1 + share) / 2) * tasks, beyond_chance)


def _failed_share(hours: Sequence[Period]) -> float:
    """Return the fraction of tasks that failed permanently, ignoring hours with unusually many failures."""
    share = sum(each.failed for each in hours) / sum(each.failed + each.completed for each in hours)
    calm = [each for each in hours if not fails_too_often(each.failed, each.completed, share)]
    return sum(each.failed for each in calm) / sum(each.failed + each.completed for each in calm)


def _peak(days: Sequence[Sequence[Period]], of_hour: Callable[[Period], float]) -> float:
    """Return the peak that most days have reached.

    If there is only one day, its worst hours are left out, because it may have had an incident.
    """
    if len(days) > 1:
        return median_low(max(map(of_hour, hours)) for hours in days)
    return sorted(map(of_hour, days[0]))[int(0.9 * len(days[0]))]


def _ordinary(by_day: Sequence[float]) -> float:
    return max(median_low(by_day), by_day[-1])


def _slowest(days: Sequence[Sequence[Durations]]) -> list[float]:
    """Return the usual duration at each percentile in `PARTS`, taken from the slowest hour of each day.

    Hours and days with too few tasks are merged.
    """
    if sum(each.total() for hours in days for each in hours) < SAMPLE * len(days):
        days = [[each for hours in days for each in hours]]
    samples = [found for hours in days if (found := _samples(hours))]
    slowest = ([max(each.percentile(part) or 0.0 for each in day) for day in samples] for part in PARTS)
    return [*map(_ordinary, slowest)] if samples else []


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


# --- lifetimes ----------------------------------------------------------------------------------------------


_RECURRING: Final = 3
_WEEK: Final = 7
"""Late tasks count as usual once they have ended on `_RECURRING` days. Timeouts count as timers once they
have occurred on `_WEEK` days."""

_FIRST_LIVES: Final = 15
_MAX_LIVES: Final = 10_000
"""When a histogram has more lives than `_MAX_LIVES`, its counts are halved, so that it adapts to changes."""


class Lives(NamedTuple):
    """The lifetimes learnt for the tasks of one name. The defaults mean that no task has ended yet."""

    usual: Durations = Durations()
    late_on: Sequence[float] = ()
    """One timestamp for each recent day on which a life was left out of the histogram."""
    known_at: float = 0.0
    """The Unix time at which the histogram first had `_FIRST_LIVES` entries, or 0 until then."""
    plans_timeouts: bool = False
    """Whether the name's waits have reached their timeouts from the beginning, or do so day after day. If so,
    these waits count as timers."""

    def late_after(self) -> float:
        """Return the age in seconds from which a waiting task is late, or infinity if too few tasks have ended."""
        return patience(self.usual.percentile(0.5) or 0.0) if self.usual.total() >= TIMES else math.inf

    def is_early(self, began: float) -> bool:
        """Whether a task that began at this Unix time did so before the name's usual lifetimes were known."""
        return not self.known_at or began < self.known_at

    def learnt(self, ends: Sequence[tuple[float, bool]], now: float, *, is_stuck: bool) -> Lives:
        """Return a copy that includes the tasks that have just ended.

        `ends` has each task's life in seconds, and whether one of its waits reached its timeout.
        """
        usual = Durations(self.usual)
        late_on = [at for at in self.late_on if 0 <= now - at < HOURS_KEPT]
        longest = patience(usual.percentile(0.9) or 0.0) if is_stuck else math.inf
        plans_timeouts = self.plans_timeouts
        is_late = any(not plans_timeouts if has_timed_out else life > longest for life, has_timed_out in ends)
        if is_late and now - max(late_on, default=0) >= 0.8 * DAY:
            late_on.append(now)
        for life, has_timed_out in ends:
            if has_timed_out:
                plans_timeouts |= len(late_on) >= _WEEK or self.is_early(now - life)
            elif len(late_on) >= _RECURRING or not is_stuck:
                # While the name is stuck, count each lifetime several times, to make up for the days that
                # were left out.
                usual.add(life, _RECURRING if is_stuck else 1)
        if usual.total() > _MAX_LIVES:
            usual = Durations({bucket: count // 2 for bucket, count in usual.items() if count > 1})
        known_at = self.known_at or (now if usual.total() >= _FIRST_LIVES else 0.0)
        return Lives(usual, late_on, known_at, plans_timeouts)


def patience(usual_seconds: float) -> float:
    """Return how many seconds work may wait before it is late, if it usually waits for `usual_seconds`."""
    return TIMES * usual_seconds + WINDOW
