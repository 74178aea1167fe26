"""Learns how long the tasks of one name usually live, in order to spot tasks that wait for too long.

A task's "life" is the time from its first start to its end. `dura_series` has only the longest life of each
period, so a histogram of lives is stored in the name's `Judgement`. Tasks that ended while the name was stuck
are left out, unless that has recurred for days. Tasks with a wait that timed out are also left out.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.store.queries.health.usual import TIMES, WINDOW
from dura.store.series import DAY, HOURS_KEPT, Durations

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
