"""Decides which of a schedule's due times get a task, when some of them have passed."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from dura.timing.kinds import Cron, Every

_LATE: Final = timedelta(minutes=1)
"""A due time counts as missed once it is longer ago than this."""

_BATCH: Final = 100
"""One transaction makes up for at most this many missed times."""


def next_times(timing: Cron | Every, due: datetime, now: datetime) -> tuple[datetime, ...]:
    """Return `due`, which may have passed, and the next two due times that lie in the future."""
    second = timing.after(max(due, now))
    return due, second, timing.after(second)


def times_to_run(timing: Cron | Every, due: datetime, now: datetime) -> tuple[list[datetime], datetime]:
    """Return the times from `due` until `now` that get a task, and the next due time.

    `due` must not be later than `now`.
    """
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
    """Find the last due time up to `until`. The search is binary, since millions may have passed."""
    while (following := timing.after(due)) <= until:
        middle = following + (until - following) / 2
        later = timing.after(middle)
        due, until = (later, until) if later <= until else (following, middle)
    return due
