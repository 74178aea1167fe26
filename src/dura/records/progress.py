"""How far a run is."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class Progress:
    """How far a run is, as its function has reported it."""

    done: float
    total: float | None
    """None if the function does not know it."""
    note: str
    at: datetime | None
    """When it was reported."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Remaining:
    """What is left of several things that a run waits for."""

    kind: str
    """`child`, `task`, `answer`, or `thing` for anything else."""
    count: int
    total: int | None = None
    """Of children: how many the step has spawned."""
