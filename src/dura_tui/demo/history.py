"""Makes up a week of statistics and deploys for the demo store, before its minutes of simulated history.

The shop is always at its busiest when the demo starts, and the week ends with the rates at which the feeder
then continues. A deploy yesterday made `sync_crm` slower and less reliable. A deploy some days ago broke
`charge_order`, and was rolled back.
"""

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache, partial
from itertools import pairwise
from random import Random
from typing import Final

from dura import DurableEngine
from dura.workers.fake_statistics import (
    Durations,
    Period,
    add_removed_counts,
    add_stopped_pool,
    change_series,
    learn_anew,
)

_MINUTE: Final = 60
_HOUR: Final = 3_600
_DAY: Final = 24 * _HOUR
_LENGTH: Final = 7 * _DAY + 3 * _HOUR

_SLOW_CRM: Final = 14 * _HOUR
_ROLLBACK: Final = 3 * _DAY + 19 * _HOUR
_BROKEN_CHARGES: Final = _ROLLBACK + 7 * _HOUR
_DEPLOYS: Final = (6 * _DAY + 2 * _HOUR, _BROKEN_CHARGES, _ROLLBACK, 2 * _DAY, _SLOW_CRM)
"""The time of each deploy, in seconds before the end of the week, the oldest first."""

_SPREAD: Final = ((0.7, 3), (0.85, 4), (1.0, 6), (1.15, 4), (1.35, 3))
"""The distribution of run times, as pairs of a multiple of the usual time and a count out of 20 tasks."""


@dataclass(frozen=True, slots=True)
class _Habit:
    """The typical rate, duration and failure rate of one task name, from which its statistics are made up."""

    every_seconds: float
    """Seconds between two batches of tasks, at the busiest time of day."""
    run_seconds: float
    batch: int = 1
    failing: float = 0.0
    """The average number of failed attempts per task."""
    failed: float = 0.0
    """The fraction of tasks that fail permanently."""
    cancelled: float = 0.0
    wait_seconds: float = 1.0
    """Seconds that a task typically waits for a worker, a concurrency limit or a rate limit."""
    life_seconds: float = 0.0
    """Seconds that a task typically spends waiting for timers and people."""
    follows_the_day: bool = True


_HABITS: Final = {
    "charge_order": _Habit(11, 2.1, failing=0.03, life_seconds=160),
    "sync_crm": _Habit(16.5, 0.8, failing=0.05, failed=0.0045),
    "poll_feed": _Habit(20, 0.3, follows_the_day=False),
    "import_catalog": _Habit(240, 60, follows_the_day=False),
    "import_reviews": _Habit(360, 0.4, batch=15, wait_seconds=25, follows_the_day=False),
    "rebuild_search": _Habit(90, 1, life_seconds=90),
    "resize_photo": _Habit(180, 2.5, batch=30, wait_seconds=8),
    "nightly_report": _Habit(180, 2.4, life_seconds=75, follows_the_day=False),
    "remind_basket": _Habit(46, 0.6, cancelled=0.97, life_seconds=300),
    "take_stock": _Habit(720, 0.02, life_seconds=400),
    "count_aisle": _Habit(720, 0.02, batch=3, life_seconds=400),
    "count_shelf": _Habit(720, 0.02, batch=9, life_seconds=400),
    "send_invoice": _Habit(1_800, 0.5, batch=20, wait_seconds=3),
    "print_label": _Habit(600, 1.5, batch=14, wait_seconds=10),
    "send_newsletter": _Habit(_DAY / 2, 0.6, batch=24, wait_seconds=2),
    "restock": _Habit(600, 1, life_seconds=900),
    "plan_delivery": _Habit(600, 0.3, life_seconds=900),
    "assistant": _Habit(900, 6, life_seconds=900),
}


def add_deploys(engine: DurableEngine, ended_at: datetime, dice: Random) -> None:
    """Record a stopped pool for each of the week's deploys.

    Call this before a real pool starts, since pools are listed in the order of their rows.
    """
    end = ended_at.timestamp()
    starts = [end // _HOUR * _HOUR - ago + dice.uniform(20, 200) for ago in _DEPLOYS]
    for started, stopped in pairwise((*starts, end)):
        pid = dice.randrange(2_000, 30_000)
        add_stopped_pool(engine, "web1", pid, [*_HABITS], started=started, stopped=stopped)


def add_series(engine: DurableEngine, ended_at: datetime, dice: Random) -> None:
    """Insert a week of statistics before the minutes that the simulated history has recorded.

    Call this after the simulation. The recorder is much slower with a week to read, and it can learn the
    usual values while the monitor is already shown.
    """
    for name, habit in _HABITS.items():
        week = [*_periods(name, ended_at.timestamp(), dice)]
        change_series(engine, name, partial(_joined, habit, week))
        add_removed_counts(engine, week)
    learn_anew(engine)


def _joined(habit: _Habit, week: list[Period], played: list[Period]) -> list[Period]:
    """Return the week's periods followed by the simulated ones, whose durations are set to the usual values.

    A single thread ran the simulation, so its tasks ran too fast and waited too long.
    """
    return week + [
        each._replace(
            ran=_durations(each.completed, habit.run_seconds),
            took=_durations(each.completed, habit.run_seconds + habit.wait_seconds),
        )
        for each in played
    ]


def _periods(name: str, end: float, dice: Random) -> Iterator[Period]:
    """Yield made-up statistics for a task name: hourly periods, then one per minute for the last hour or more."""
    last_hour = int(end // _HOUR * _HOUR)
    hours = range(last_hour - _LENGTH, last_hour, _HOUR)
    minutes = (end - ago for ago in reversed(range(0, int(end) - hours[-1], _MINUTE)))
    batches = dice.random()
    for began, ended in pairwise((*hours, *minutes)):
        habit = _habit(name, last_hour - began)
        busy = _busy(end - ended) if habit.follows_the_day else 1.0
        noise = dice.uniform(0.9, 1.1) if habit.follows_the_day else 1.0
        due, batches = divmod(batches + (ended - began) / habit.every_seconds * busy * noise, 1)
        if due:
            yield _period(habit, int(due) * habit.batch, began, ended, dice)


def _habit(name: str, ago: float) -> _Habit:
    """Return how a task name behaved `ago` seconds before the end of the week, given the deploys until then."""
    habit = _HABITS[name]
    if name == "sync_crm" and ago > _SLOW_CRM:
        return replace(habit, run_seconds=0.35, failing=0.006, failed=0.0)
    if name == "charge_order" and _ROLLBACK < ago <= _BROKEN_CHARGES:
        return replace(habit, run_seconds=4.5, failing=0.45, failed=0.04, wait_seconds=100)
    return habit


def _busy(ago: float) -> float:
    """Return the load `ago` seconds earlier as a fraction of the peak: 1 at this time of day, 0.2 at night."""
    return 0.6 + 0.4 * math.cos(2 * math.pi * ago / _DAY)


def _period(habit: _Habit, tasks: int, began: float, ended: float, dice: Random) -> Period:
    def about(mean: float) -> int:
        return max(int(dice.gauss(mean, math.sqrt(mean) / 2) + dice.random()), 0) if mean else 0

    minutes = (ended - began) / _MINUTE
    failed = min(about(tasks * habit.failed), tasks)
    cancelled = min(int(tasks * habit.cancelled + dice.random()), tasks - failed)
    completed = tasks - failed - cancelled
    seconds = habit.run_seconds * dice.uniform(0.95, 1.05)
    # An hourly period stores the maximum over its minutes. A batch finishes within a minute, so it is seldom
    # still waiting at the end of a one-minute period.
    is_hour, is_steady = minutes > 2, habit.batch == 1
    at_once = tasks / (ended - began) * (2 if is_hour else is_steady)
    owed = about(at_once * habit.wait_seconds)
    if is_hour and not is_steady:
        owed = round(habit.batch * dice.uniform(0.5, 0.9))
    return Period(
        began=began,
        ended=ended,
        arrived=tasks,
        most_arrived=min(math.ceil(1.2 * tasks / minutes / habit.batch) * habit.batch, tasks),
        completed=completed,
        failed=failed,
        failed_attempts=max(about(tasks * habit.failing), failed),
        cancelled=cancelled,
        owed=owed,
        running=about(at_once * seconds),
        waited_seconds=round(2 * habit.wait_seconds) if owed else 0,
        life_seconds=round(2 * (seconds + habit.wait_seconds) + habit.life_seconds) if completed else 0,
        ran=_durations(completed, seconds),
        took=_durations(completed, seconds + habit.wait_seconds),
    )


def _durations(tasks: int, seconds: float) -> Durations:
    found = Durations()
    for multiple, count in _multiples(tasks):
        found.add(seconds * multiple, count)
    return found


@cache
def _multiples(tasks: int) -> tuple[tuple[float, int], ...]:
    """Distribute `tasks` tasks over the run-time multiples of `_SPREAD`, and return `(multiple, count)` pairs."""
    counts = Counter({multiple: tasks * of_twenty // 20 for multiple, of_twenty in _SPREAD})
    counts[1.0] += tasks - counts.total()
    return tuple((+counts).items())
