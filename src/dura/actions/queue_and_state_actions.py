"""Actions on queues, schedules and the key-value state, and the removal of old tasks."""

from collections.abc import Callable
from datetime import datetime
from typing import Any, ClassVar

from dura.actions.action import Action, By, Outcome, Request, Status, Target, as_json, declare, person
from dura.base.clock import to_text
from dura.base.reserved_names import RESERVED
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.text.display import plural
lazy from dura.engine import DurableEngine


@dataclass(frozen=True, slots=True, kw_only=True)
class _PauseOrResume(Request):
    pauses: ClassVar[bool]
    report: ClassVar[str]
    """What was done, with `{}` for the target."""

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        if target.queue is None and target.schedule is None:
            return "no queue or schedule under the cursor"
        if target.paused == cls.pauses:
            return f"{target.title} is {'already' if target.paused else 'not'} paused"
        return None

    def command(self) -> tuple[list[str], list[str]]:
        target = self.target
        return [self.name, target.schedule] if target.schedule else [target.queue or ""], []

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Pause or resume the schedule or queue. The request is skipped if nothing changes."""
        target = self.target
        change: Callable[..., bool]
        if target.schedule is None:
            change = engine.pause_queue if self.pauses else engine.resume_queue
        else:
            change = engine.pause_schedule if self.pauses else engine.resume_schedule
        if not change(target.schedule or target.queue or "", actor=person(actor), reason=reason):
            return Outcome(f"{target.title} is {'already' if self.pauses else 'not'} paused", Status.SKIPPED)
        return Outcome(self.report.format(target.title))


@declare(
    Action(
        name="pause",
        hotkey="z",
        label="pause",
        help="Pause a queue, so that none of its tasks start, or pause a schedule",
        title="Pause",
        says="Holds back {} until you unpause it",
        verb="pause",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(_PauseOrResume):
    """Pause the target's schedule, or else its queue."""

    pauses, report = True, "paused {}: tasks that are already running continue"


@declare(
    Action(
        name="resume",
        hotkey="Z",
        label="resume",
        help="Unpause a queue or a schedule",
        title="Resume",
        says="Lets {} start again",
        verb="resume",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Resume(_PauseOrResume):
    """Resume the target's schedule, or else its queue."""

    pauses, report = False, "unpaused {}"

    @classmethod
    def remark(cls, target: Target, now: datetime) -> str:  # noqa: ARG003
        return "Tasks that were due during the pause are skipped." if target.schedule else ""


@declare(
    Action(
        name="run-schedule",
        hotkey="N",
        label="run now",
        help="Spawn the task of a schedule now",
        title="Run this schedule now?",
        says="Spawns 1 extra task, and leaves the next due time as it is",
        verb="run",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class RunSchedule(Request):
    """Spawn the task of a schedule now."""

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        return None if target.schedule else "no schedule under the cursor"

    def command(self) -> tuple[list[str], list[str]]:
        return ["run", self.target.schedule or ""], []

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Spawn the schedule's task, without changing the schedule's next due time."""
        ref = engine.run_schedule(self.target.schedule or "", actor=person(actor), reason=reason)
        return Outcome(f"{self.target.title} has spawned task {ref.task_id}", task=ref, spawned=(ref,))


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteSchedule(Request):
    """Delete a schedule."""

    name = "delete-schedule"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Delete the schedule, but keep the tasks that it has spawned."""
        engine.delete_schedule(self.target.schedule or "", actor=person(actor), reason=reason)
        return Outcome(f"deleted {self.target.title}")


@dataclass(frozen=True, slots=True, kw_only=True)
class _KeyRequest(Request):
    @classmethod
    def why_not(cls, target: Target) -> str | None:
        """Refuse unless the target is a state key of the application. dura's internal keys are read-only."""
        if target.namespace is None:
            return "no state key under the cursor"
        if target.key is None:
            return f"the cursor is on a namespace: press tab to go to the keys of {target.title}"
        if target.namespace.startswith(RESERVED):
            return f"{target.title} is internal to dura, and is read-only"
        return None

    @classmethod
    def unfit(cls, target: Target) -> str:
        return "internal to dura" if cls.why_not(target) else ""

    def command(self) -> tuple[list[str], list[str]]:
        target = self.target
        options = [f"--seen-at={to_text(target.written_at)}"] if target.written_at else []
        return [target.namespace or "", target.key or ""], options


@declare(
    Action(
        name="set",
        command="set-state",
        hotkey="E",
        label="edit value",
        help="Edit the value of a state key",
        title="Edit a value",
        says="Changes the value of {}",
        verb="save",
        thing="key",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class SetState(_KeyRequest):
    """Set a key."""

    value: Any
    merge: Callable[[Any], Any] | None = None
    """A function that computes the new value from the current one.

    If it is given, the action is carried out even if the key has changed since the operator saw it.
    """

    @property
    def written(self) -> object:
        return self.value

    def command(self) -> tuple[list[str], list[str]]:
        names, options = _KeyRequest.command(self)
        return names, [f"--value={as_json(self.value)}", *options]

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Set the value, or merge it into the present one."""
        target = self.target
        namespace, key = target.namespace or "", target.key or ""
        if self.merge is not None:
            engine.update_state(
                namespace=namespace, key=key, fn=self.merge, default=self.value, actor=actor, reason=reason
            )
        else:
            engine.set_state(
                namespace=namespace,
                key=key,
                value=self.value,
                actor=actor,
                reason=reason,
                seen_at=target.written_at,
            )
        return Outcome(f"set {target.title}")


@declare(
    Action(
        name="delete",
        command="delete-state",
        hotkey="D",
        label="delete key",
        help="Delete a state key",
        title="Delete this key?",
        says="Deletes {} permanently",
        verb="delete",
        past="Deleted",
        thing="key",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteState(_KeyRequest):
    """Delete a key."""

    @classmethod
    def remark(cls, target: Target, now: datetime) -> str:  # noqa: ARG003
        return "The audit log keeps the value's first 500 characters."

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Delete the key. The request is skipped if the key does not exist."""
        target = self.target
        existed = engine.delete_state(
            namespace=target.namespace or "",
            key=target.key or "",
            actor=actor,
            reason=reason,
            seen_at=target.written_at,
        )
        if not existed:
            return Outcome(f"{target.title} no longer exists", Status.SKIPPED)
        return Outcome(f"deleted {target.title}")


@declare(
    Action(
        name="cleanup",
        hotkey="C",
        label="clean up",
        help="Remove tasks that ended long ago",
        title="Clean up",
        says="Removes {} permanently, and keeps the key-value state",
        verb="remove",
        past="Removed",
        whole_store=True,
        is_rare=True,
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class CleanUp(Request):
    """Remove the tasks that ended before a time. Its target is empty, since it is about the whole store."""

    before: datetime
    progress: Callable[[int], object] | None = None
    """A callback that gets the number of tasks removed so far, after each batch."""
    stopped: Callable[[], bool] | None = None
    """A callback that is called between batches. If it returns True, the cleanup ends early."""

    def command(self) -> tuple[list[str], list[str]]:
        return [], [f"--before={to_text(self.before)}"]

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Remove the old tasks, and the old events that no task needs."""
        removed = engine.cleanup(
            before=self.before,
            actor=person(actor),
            reason=reason,
            progress=self.progress,
            stopped=self.stopped,
        )
        return Outcome(f"removed {plural(removed, 'task')}")
