"""Actions on tasks."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from dura.actions.request import By, Outcome, Request, Status, person
from dura.errors import ActionRefused, TaskNotFound
from dura.presentation.attempts import run_number
from dura.presentation.steps import after_requeue
from dura.presentation.text import at_with_zone, countdown
from dura.records import BulkAction
from dura.states import TERMINAL, State
from dura.store.lifecycle import lookup
from dura.text.display import plural

if TYPE_CHECKING:
    from dura.engine import DurableEngine

Children = Literal["causes", "all", "none"]
"""Which failed children are requeued before a task: those that made it fail, all whose results it still needs, or none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRequest(Request):
    """An action on a task."""

    @property
    def task_id(self) -> str:
        """The id of the target."""
        return self.target.task_id or ""

    def has_moved_on(self, refusal: ActionRefused) -> bool:
        """A task has moved on if it has another run, claim or state than the one that was seen."""
        return refusal.superseded or refusal.present not in (None, self.target.state)


@dataclass(frozen=True, slots=True, kw_only=True)
class Extend(TaskRequest):
    """Let the lease of a running task end later."""

    name = "extend"

    seconds: float = 0.0
    """How long from now, unless `until` is given."""
    until: datetime | None = None
    """When it ends. With a fixed time, two operators do not extend it twice."""

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A lease is never shortened."""
        target, now = self.target, engine.now()
        seconds = self.seconds if self.until is None else (self.until - now).total_seconds()
        if seconds <= 0:
            return Outcome(
                f"the new end of the lease, {at_with_zone(self.until, now)}, has passed", Status.REFUSED
            )
        ends_at = engine.extend_claim(
            run_id=target.run_id or "",
            by_secs=seconds,
            actor=actor,
            reason=reason,
            seen_claim_token=target.claim_token,
        )
        how = "already ends later than that," if ends_at == target.expires_at else "now ends"
        text = f"the lease of {target.title} {how} in {countdown(ends_at, engine.now())}"
        return Outcome(text, lease_ends_at=ends_at)


@dataclass(frozen=True, slots=True, kw_only=True)
class Requeue(TaskRequest):
    """Give a failed or cancelled task a new attempt."""

    name = "requeue"

    keep_checkpoints: bool = True
    from_step: str | None = None
    children: Children = "causes"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A task that has begun to undo its steps undoes the rest, or is replaced if it has undone them all."""
        target = self.target
        family: tuple[str, ...] = ()
        if self.children != "none" and self.keep_checkpoints:
            family = engine.requeue_children(
                self.task_id,
                from_step=self.from_step,
                any_error=self.children == "all",
                actor=actor.actor if isinstance(actor, BulkAction) else actor,
                reason=actor.reason if isinstance(actor, BulkAction) else reason,
                seen_run_id=target.run_id,
            )
        ref = engine.requeue_task(
            self.task_id,
            keep_checkpoints=self.keep_checkpoints,
            from_step=self.from_step,
            actor=actor,
            reason=reason,
            seen_run_id=target.run_id,
        )
        if ref.created:
            text = f"the steps of {target.title} were undone, so it starts from scratch as task {ref.task_id}"
            return Outcome(text, task=ref)
        others = f" and {plural(len(family), 'descendant')}" if family else ""
        restarts = engine.database.read(partial(lookup.restarts, task_id=self.task_id))
        requeued = f"requeued {target.title}{others}: {run_number(ref.attempt, restarts + 1)}"
        if target.undo is not None:
            return Outcome(f"{requeued} {after_requeue(target.undo)}", task=ref)
        kept = "every finished step is kept" if self.keep_checkpoints else "every step runs again"
        if self.from_step is not None:
            kept = f"step {self.from_step!r} and those after it run again"
        return Outcome(f"{requeued} is pending", detail=f", {kept}", task=ref, family=family)


@dataclass(frozen=True, slots=True, kw_only=True)
class SetResult(TaskRequest):
    """Give a step its result by hand."""

    name = "set-result"

    step: str
    value: Any

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A failed task is requeued."""
        target = self.target
        ref = engine.set_step_result(
            self.task_id, self.step, self.value, actor=person(actor), reason=reason, seen_run_id=target.run_id
        )
        return Outcome(f"set the result of step {self.step!r}: {target.title} resumes with it", task=ref)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(TaskRequest):
    """Cancel a task that has not ended."""

    name = "cancel"

    undo: bool = True
    """Whether it undoes its steps first, if it can."""
    children: bool = True
    """Whether its children are cancelled with it."""

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A task that undoes its steps has not ended when this returns."""
        target = self.target
        engine.cancel_task(
            self.task_id,
            actor=actor,
            reason=reason,
            seen_run_id=target.run_id,
            seen_claim_token=target.claim_token,
            undo=self.undo,
            children=self.children,
        )
        notice = "; its handler is stopped at its next call" if target.state == State.RUNNING else ""
        with suppress(TaskNotFound):  # A cleanup may remove the task as soon as it is cancelled.
            if self.undo and engine.get_task(self.task_id).state not in TERMINAL:
                return Outcome(f"{target.title} undoes its steps, then it is cancelled", detail=notice)
        return Outcome(f"cancelled {target.title}", detail=f", which was {target.state}{notice}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Wake(TaskRequest):
    """Make a delayed, backed-off or deferred task due now."""

    name = "wake"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A task that sleeps inside a step is refused."""
        ref = engine.wake_task(self.task_id, actor=actor, reason=reason, seen_run_id=self.target.run_id)
        return Outcome(f"woke {self.target.title}: it is due now", task=ref)


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(TaskRequest):
    """Take a running task away from its worker."""

    name = "release"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """The task keeps its attempt."""
        ref = engine.release_task(
            self.task_id,
            actor=actor,
            reason=reason,
            seen_run_id=self.target.run_id,
            seen_claim_token=self.target.claim_token,
        )
        return Outcome(f"released {self.target.title}: another worker can take it over", task=ref)


@dataclass(frozen=True, slots=True, kw_only=True)
class Acknowledge(TaskRequest):
    """Take a failure off the list of problems."""

    name = "acknowledge"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """A failure that is acknowledged already is skipped."""
        target = self.target
        if not engine.acknowledge_task(self.task_id, actor=actor, reason=reason, seen_run_id=target.run_id):
            return Outcome(f"the failure of {target.title} is already acknowledged", Status.SKIPPED)
        return Outcome(f"acknowledged the failure of {target.title}")


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestStack(TaskRequest):
    """Ask where a running task is."""

    name = "stack"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Its pool answers later."""
        target = self.target
        asked_at = engine.request_stack(self.task_id, actor=actor, reason=reason, seen_run_id=target.run_id)
        return Outcome(f"asked where {target.title} is: its page shows the answer", asked_at=asked_at)
