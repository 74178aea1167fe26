"""Actions on queues and schedules."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dura.actions.request import By, Outcome, Request, Status, person
from dura.base.display import short_id

if TYPE_CHECKING:
    from dura.engine import DurableEngine


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Request):
    """Pause the target's schedule, or else its queue."""

    name = "pause"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Pause the schedule or queue. The request is skipped if that is already paused."""
        target = self.target
        pause = engine.pause_queue if target.schedule is None else engine.pause_schedule
        if not pause(target.schedule or target.queue or "", actor=person(actor), reason=reason):
            return Outcome(f"{target.title} is already paused", Status.SKIPPED)
        return Outcome(f"paused {target.title}: tasks that are already running continue")


@dataclass(frozen=True, slots=True, kw_only=True)
class Resume(Request):
    """Resume the target's schedule, or else its queue."""

    name = "resume"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Resume the schedule or queue. The request is skipped if that is not paused."""
        target = self.target
        resume = engine.resume_queue if target.schedule is None else engine.resume_schedule
        if not resume(target.schedule or target.queue or "", actor=person(actor), reason=reason):
            return Outcome(f"{target.title} is no longer paused", Status.SKIPPED)
        return Outcome(f"resumed {target.title}")


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSchedule(Request):
    """Spawn the task of a schedule now."""

    name = "run-schedule"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Spawn the schedule's task, without changing the schedule's next due time."""
        ref = engine.run_schedule(self.target.schedule or "", actor=person(actor), reason=reason)
        return Outcome(f"{self.target.title} has spawned task {short_id(ref.task_id)}", task=ref)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteSchedule(Request):
    """Delete a schedule."""

    name = "delete-schedule"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Delete the schedule, but keep the tasks that it has spawned."""
        engine.delete_schedule(self.target.schedule or "", actor=person(actor), reason=reason)
        return Outcome(f"deleted {self.target.title}")
