"""What filters and dialogs offer to choose from."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class KnownWords:
    """Words with which a filter can be completed, from at most 500 recent rows of each kind, in alphabetical order."""

    steps: tuple[str, ...]
    errors: tuple[str, ...]
    """Types of errors."""
    workers: tuple[str, ...]
    """Workers that hold a lease."""
    events: tuple[str, ...]
    """Events that runs wait for."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepCount:
    """A step, and how many of the chosen tasks have finished it."""

    name: str
    tasks: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Removable:
    """What a cleanup would remove."""

    before: datetime
    """The cleanup would remove tasks that ended before this time."""
    completed: int
    failed: int
    cancelled: int
    events: int
    """Number of events that are no longer needed."""
    capped: bool
    """Whether there may be more."""

    @property
    def tasks(self) -> int:
        """Number of tasks in all states."""
        return self.completed + self.failed + self.cancelled
