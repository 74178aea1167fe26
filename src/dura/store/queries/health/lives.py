"""How long the tasks of a name live, from their first start to their end. The ages of its waiting tasks are compared with that.

The series has only the longest life of each period, so the histogram is kept with the name's judgement. Lives that end during an alarm
are set aside, since they are those of stuck work. They only count once late tasks have ended on several days.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.store.queries.health.usual import LINE, TIMES, WINDOW
from dura.store.upkeep.series import DAY, HOURS_KEPT, Durations

_RECURRING: Final = 3
"""On how many days late tasks must end for their lives to become usual."""

_FIRST_LIVES: Final = 15
_HALF_LIFE: Final = 4 * DAY
_LEAST_HALVED: Final = 400
"""A histogram with fewer lives forgets nothing."""

_KEPT_TIMEOUTS: Final = 0.8
"""The share of the timeouts that still count after a task has completed. A name that loses only some events keeps its alarm."""


class End(NamedTuple):
    """A task that has completed or was cancelled."""

    life: float
    has_timed_out: bool
    """Whether one of its waits has reached its timeout."""
    is_completed: bool


class Lives(NamedTuple):
    """The default is that of a name whose tasks have never ended."""

    usual: Durations = Durations()
    set_aside: Durations = Durations()
    late_on: Sequence[float] = ()
    """A time of each recent day on which late tasks were set aside."""
    timed_out_on: Sequence[float] = ()
    """A time of each recent day on which a wait has timed out."""
    completed_at: float = 0.0
    """When a task last completed without a timeout."""
    timed_out: float = 0.0
    """How many tasks have lately ended after a timeout. Each task that completes without one makes them count less."""
    known_at: float = 0.0
    """When the first lives were known; 0 before that."""
    plans_timeouts: bool = False
    """Whether its waits have run into their timeouts from the beginning, or on every day. Such waits are timers."""

    def late_after(self) -> float:
        """The age from which a waiting task is late, in seconds."""
        return patience(self.usual.percentile(0.5) or 0.0) if self.usual.total() >= TIMES else math.inf

    def is_early(self, began: float) -> bool:
        """Whether a task that began at this time is one of the name's first."""
        return not self.known_at or began < self.known_at

    def learnt(self, ends: Sequence[End], now: float, *, is_stuck: bool) -> Lives:
        """Add the tasks that have just ended. A life that includes a timeout is never added."""
        usual, set_aside = Durations(self.usual), Durations(self.set_aside)
        late_on, timed_out_on = (
            [at for at in days if 0 <= now - at < HOURS_KEPT] for days in (self.late_on, self.timed_out_on)
        )
        lives = [each.life for each in ends if not each.has_timed_out]
        if not late_on:
            set_aside.clear()
        for life in lives:
            (set_aside if is_stuck else usual).add(life)
        if is_stuck and max(lives, default=0.0) > patience(usual.percentile(0.9) or 0.0):
            late_on = _with_day(late_on, now)
        if len(late_on) >= _RECURRING:
            usual.add_all(set_aside)
            set_aside, late_on = Durations(), []
        if timeouts := [each.life for each in ends if each.has_timed_out]:
            timed_out_on = _with_day(timed_out_on, now)
        completed_at, timed_out = self.completed_at, self.timed_out + len(timeouts)
        if in_time := sum(each.is_completed and not each.has_timed_out for each in ends):
            if now // _HALF_LIFE != completed_at // _HALF_LIFE and usual.total() >= _LEAST_HALVED:
                usual = Durations({bucket: count // 2 for bucket, count in usual.items() if count > 1})
            completed_at, timed_out = now, round(min(timed_out, LINE) * _KEPT_TIMEOUTS**in_time, 2)
        return Lives(
            usual,
            set_aside,
            late_on,
            timed_out_on,
            completed_at,
            timed_out,
            self.known_at or (now if usual.total() >= _FIRST_LIVES else 0.0),
            self.plans_timeouts
            or len(timed_out_on) * DAY >= HOURS_KEPT
            or any(self.is_early(now - life) for life in timeouts),
        )


def patience(usual_seconds: float) -> float:
    """How long work may wait that usually waits for this long."""
    return TIMES * usual_seconds + WINDOW


def _with_day(days: list[float], now: float) -> list[float]:
    return days if days and now - days[-1] < 0.8 * DAY else [*days, now]
