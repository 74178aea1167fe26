"""Everything that a program can learn about one task, from `handle.info()`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from dura.records.calls import TaskInfo


@dataclass(frozen=True, kw_only=True, slots=True)
class AttemptInfo:
    """One attempt of a task. Its times are in UTC."""

    attempt: int
    """From 1."""
    state: str
    worker_id: str | None
    """The worker that executes it or has ended it; None while it waits."""
    started_at: datetime | None
    ended_at: datetime | None
    error_class: str | None
    """If it has failed: the dotted path of the exception's class, or of the nearest base class at the top level of a module."""
    error_message: str | None
    traceback: str | None


@dataclass(frozen=True, kw_only=True, slots=True)
class FullTaskInfo(TaskInfo):
    """A task with its parameters, times and attempts. Its times are in UTC, and no secrets are hidden."""

    name: str
    queue: str
    priority: int
    params: Any
    """Decoded JSON, whole."""
    meta: dict[str, str]
    parent_id: str | None
    enqueued_at: datetime
    started_at: datetime | None
    """When its first attempt began."""
    ended_at: datetime | None
    available_at: datetime | None
    """When its latest attempt is or was due; None if it waits without a time limit."""
    runs: tuple[AttemptInfo, ...]
    """Its latest 100 attempts, oldest first. The last one may not have begun."""
    replaced_by: str | None = None
    """The id of the task that a requeue has spawned in its place, because its steps were undone. It stays ended itself."""
