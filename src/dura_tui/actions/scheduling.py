"""Actions on queues and schedules: pause, resume, and run now."""

from __future__ import annotations

from typing import ClassVar

from dura.actions import scheduling
from dura.actions.request import Request
from dura_tui.actions.action import Action
from dura_tui.actions.requests import Target


class _PauseOrResume(Action):
    allows_many = False
    paused: ClassVar[bool]
    """Whether the action applies to paused queues and schedules (resume), or to active ones (pause)."""

    def why_not(self, target: Target) -> str | None:
        if target.queue is None and target.schedule is None:
            return "no queue or schedule under the cursor"
        if target.paused is not self.paused:
            return f"{target.title} is {'not' if self.paused else 'already'} paused"
        return None

    def title_for(self, target: Target) -> str:
        return f"{self.label.capitalize()} this schedule?" if target.schedule else self.title

    def thing_for(self, target: Target) -> str:
        return "schedule" if target.schedule else "queue"

    def command_for(self, target: Target) -> str:
        return "schedule" if target.schedule else self.name

    def arguments(self, request: Request) -> tuple[list[str], list[str]]:
        target = request.target
        return [self.name, target.schedule] if target.schedule else [target.queue or ""], []


class Pause(_PauseOrResume):
    """Pauses a queue or a schedule."""

    name = "pause"
    request = scheduling.Pause
    hotkey = "z"
    label = "pause"
    help = "Pause a queue, so that none of its tasks start, or pause a schedule"
    title = "Pause this queue?"
    verb = "pause"
    paused = False


class Resume(_PauseOrResume):
    """Resumes a queue or a schedule."""

    name = "resume"
    request = scheduling.Resume
    hotkey = "Z"
    label = "resume"
    help = "Resume a paused queue or schedule"
    title = "Resume this queue?"
    verb = "resume"
    paused = True

    def effect(self, target: Target) -> str:
        return "Tasks that were due during the pause are skipped." if target.schedule else ""


class RunNow(Action):
    """Spawns the task of a schedule."""

    name = "run-schedule"
    request = scheduling.RunSchedule
    hotkey = "N"
    label = "run now"
    help = "Spawn the task of a schedule now"
    title = "Run this schedule now?"
    verb = "run"
    thing = "schedule"
    command = "schedule"
    allows_many = False
    consequence = "This spawns one extra task. The next due time does not change."

    def why_not(self, target: Target) -> str | None:
        return None if target.schedule else "no schedule under the cursor"

    def arguments(self, request: scheduling.RunSchedule) -> tuple[list[str], list[str]]:
        return ["run", request.target.schedule or ""], []
