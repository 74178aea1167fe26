"""How long the tasks of a name live, from their first start to their end. The ages of its waiting tasks are compared with that.

The series has only the longest life of each period, so the histogram is kept with the name's judgement. The
lives of stuck work and those with a timeout are left out, unless they have kept coming for days.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.store.queries.health.usual import TIMES, WINDOW
from dura.store.upkeep.series import DAY, HOURS_KEPT, Durations

_RECURRING: Final = 3
_WEEK: Final = 7
"""Late tasks count as usual once they have ended on `_RECURRING` days. Timeouts count as timers once they
have occurred on `_WEEK` days."""

_FIRST_LIVES: Final = 15
_MOST_LIVES: Final = 10_000
"""When a histogram has more lives than `_MOST_LIVES`, its counts are halved, so that it adapts to changes."""


class Lives(NamedTuple):
    """The default is that of a name whose tasks have never ended."""

    usual: Durations = Durations()
    late_on: Sequence[float] = ()
    """One timestamp for each recent day on which a life was left out of the histogram."""
    known_at: float = 0.0
    """When the first lives were known; 0 before that."""
    plans_timeouts: bool = False
    """Whether the name's waits have reached their timeouts from the beginning, or do so day after day. If so,
    these waits count as timers."""

    def late_after(self) -> float:
        """The age from which a waiting task is late, in seconds."""
        return patience(self.usual.percentile(0.5) or 0.0) if self.usual.total() >= TIMES else math.inf

    def is_early(self, began: float) -> bool:
        """Whether a task that began at this time is one of the name's first."""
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
                # A life of stuck work counts several times, to make up for the days that were left out.
                usual.add(life, _RECURRING if is_stuck else 1)
        if usual.total() > _MOST_LIVES:
            usual = Durations({bucket: count // 2 for bucket, count in usual.items() if count > 1})
        return Lives(usual, late_on, self.known_at or now * (usual.total() >= _FIRST_LIVES), plans_timeouts)


def patience(usual_seconds: float) -> float:
    """Return how many seconds work may wait before it is late, if it usually waits for `usual_seconds`."""
    return TIMES * usual_seconds + WINDOW
