"""Calls of `spawn` that got the task of an earlier call, although they passed other arguments."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class OtherArguments:
    """A call of `spawn` that got the task of an earlier call, although it passed other arguments.

    No task was spawned with those arguments. Only the latest such call of each spawn is kept.
    """

    step_name: str
    """The name under which the spawn is recorded."""
    child_id: str
    """The id of the task that the call got."""
    used: str | None
    """The arguments with which that task was spawned, as JSON text. It is None if the task has been removed."""
    unused: str
    """The arguments that the call passed, as JSON text."""
    at: datetime | None
    """When the call was made."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TasksWithOtherArguments:
    """The tasks of one name in which a call of `spawn` got an earlier task with other arguments in the last day."""

    name: str
    """The name of the tasks that made the calls."""
    tasks: int
    capped: bool
    """Whether there may be more."""
    latest_task_id: str
    latest_step: str
    """The name of the spawn in the latest such call."""
    latest_at: datetime | None
