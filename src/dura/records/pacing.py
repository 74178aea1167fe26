"""Records of rate limits and debouncing."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class RateWait:
    """A call that a rate limit has delayed, and that waits for the time reserved for it.

    If the stored wait is damaged, the numbers that cannot be read are None.
    """

    key: str
    count: int | None
    """How many units the rate allows within `per_seconds` seconds."""
    per_seconds: float | None
    cost: int | None
    """How many of the rate's units this call takes."""
    step_name: str | None
    """The step that waits, or None if the rate is that of the task itself."""
    turn_at: datetime | None
    """The time that the rate has reserved for the call."""
    missed_deadline: datetime | None
    """The task's deadline if it comes before `turn_at`, so that the task will fail. Otherwise None."""
    waiting: int | None = None
    """How many calls wait under this key, including this call.

    They are counted only in the last reason of a task's `why`, and the field is None elsewhere.
    """
    waiting_capped: bool = False
    """True if more calls may wait. At most 10,000 are counted."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Debouncing:
    """The spawns that a debounced task has merged."""

    key: str | None
    """The debounce key. It is None once further spawns no longer replace the task's arguments."""
    spawns: int
    """How many spawns were merged into the task."""
    latest_start: datetime | None
    """The latest time to which further spawns can put off the task's start."""
