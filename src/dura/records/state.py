"""The state, and the audit, which is kept in it."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final

ON_TASKS: Final = ("extend", "requeue", "cancel", "wake", "release", "answer")
"""Actions on tasks whose audit entries do not say so. Do not add to it: newer entries have `on_task`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class NamespaceRow:
    """A namespace of the state."""

    namespace: str
    keys: int
    capped: bool
    """Whether there may be more than `keys`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StateRow:
    """A key of the state."""

    namespace: str
    key: str
    value: str
    """JSON text."""
    updated_at: datetime | None


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditRow:
    """An action of an operator."""

    key: str
    """Its key in the state namespace `dura.audit`."""
    at: datetime | None
    actor: str
    action: str
    """The name of the `dura` command; `set` or `delete` for state; `pause-schedule` and so on for schedules."""
    target: str
    """The task's id, the event's name, the state's namespace and key, or what was cleaned up."""
    run_id: str | None
    before: str | None
    after: str | None
    reason: str | None
    value: str
    """The whole entry: JSON text."""
    total: int | None = None
    """Number of targets of an action on many; else None."""
    on_task: bool = False
    """Whether the target is a task, or many tasks."""

    @property
    def task_id(self) -> str | None:
        """The task that was acted on; None if the target is not a single task."""
        return self.target or None if self.on_task and self.total is None else None
