"""Records of rate limits and debouncing."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class RateWait:
    """A wait for a turn under a rate limit. Numbers that cannot be read of a damaged one are None."""

    key: str
    count: int | None
    """How much the rate allows within `per_seconds`."""
    per_seconds: float | None
    cost: int | None
    """How much of `count` this call takes."""
    step_name: str | None
    """None if it is the rate of the task itself."""
    turn_at: datetime | None
    missed_deadline: datetime | None
    """The task's deadline, if that comes before its turn, so that it will fail."""
    waiting: int | None = None
    """How many wait under this key, with this one. They are counted only at the end of a task's `why`."""
    waiting_capped: bool = False
    """Whether there may be more: at most 10,000 are counted."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Debouncing:
    """How a debounced task has gathered spawns."""

    key: str | None
    """None once further spawns no longer replace its parameters."""
    spawns: int
    """How many it stands for."""
    latest_start: datetime | None
    """Until when further spawns can put off its start."""
