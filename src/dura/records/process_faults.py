"""What goes wrong in one process: a periodic job of its pool, or nearly every task that it takes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class FailingJob:
    """A periodic job that keeps failing in a pool or a supervisor, or that does not return."""

    name: str
    """The job's name, such as `cleaner`."""
    host: str
    pid: int
    since: datetime | None
    """When the job first failed, or last showed progress."""
    error: str | None
    """The type and message of its latest error, or None if the job does not return."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailingProcess:
    """A living process that fails nearly every attempt, while other processes complete such tasks."""

    host: str
    pid: int
    since: datetime | None
    """When the first of the counted attempts failed. All counts begin at this time."""
    failed: int
    """How many attempts have failed in the process."""
    completed: int
    """How many tasks the process has completed."""
    completed_by_others: int
    """How many tasks of the same names and queues were completed by processes that are not failing."""
    error: str
    """The type and message of its latest error."""
