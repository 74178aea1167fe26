"""Calls of `spawn` that got the task of an earlier call, although they passed other arguments."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class OtherArguments:
    """The latest such call of one spawn. No task was spawned with its arguments."""

    step_name: str
    """The name of the spawn's outcome."""
    child_id: str
    """The task that the call got."""
    used: str | None
    """JSON text: the arguments with which that task was spawned. None if it has been removed."""
    unused: str
    """JSON text: the arguments of the call."""
    at: datetime | None


@dataclass(frozen=True, kw_only=True, slots=True)
class TasksWithOtherArguments:
    """The tasks of one name that have made such calls in the last day."""

    name: str
    tasks: int
    capped: bool
    """Whether there may be more."""
    latest_task_id: str
    latest_step: str
    latest_at: datetime | None
