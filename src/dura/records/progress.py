"""How far a run is."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class Progress:
    """What a function has reported with `ctx.progress`."""

    done: float
    """How much is done, in the function's own unit."""
    total: float | None
    """How much there is in all, or None if the function does not know it."""
    note: str
    """The text that the function gave with the numbers."""
    at: datetime | None
    """When the function made the report."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Remaining:
    """What is left of several things that a run waits for."""

    kind: str
    """What the run waits for: `child`, `task`, `answer`, or `thing` for anything else."""
    count: int
    """How many of them are left."""
    total: int | None = None
    """For children, how many the step has spawned. Otherwise None."""
