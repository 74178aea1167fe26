"""What filters and dialogs offer to choose from."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class KnownWords:
    """Words that a user may want in a filter.

    They come from at most 500 recent rows of each kind, and are in alphabetical order.
    """

    steps: tuple[str, ...]
    """The names of steps."""
    errors: tuple[str, ...]
    """The types of errors."""
    workers: tuple[str, ...]
    """The ids of the workers that hold a lease."""
    events: tuple[str, ...]
    """The names of the events that runs wait for."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepCount:
    """A step, and how many of the chosen tasks have finished it."""

    name: str
    tasks: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Removable:
    """What a cleanup would remove."""

    before: datetime
    """The time that you gave. The cleanup would remove tasks that ended before it."""
    completed: int
    failed: int
    cancelled: int
    events: int
    """How many events are no longer needed, and would be removed."""
    capped: bool
    """True if there may be more."""

    @property
    def tasks(self) -> int:
        """How many tasks would be removed, in all states."""
        return self.completed + self.failed + self.cancelled
