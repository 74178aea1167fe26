"""The base classes of the actions on one task.

A "plan" says what an action will do to a task and its descendants, so that the operator can confirm it. The
actions import the engine and the planning code lazily, because the monitor loads them at startup.
"""

from abc import abstractmethod
from dataclasses import replace
from glob import escape

from dura.actions.action import (
    Outcome,
    Request,
)
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import ActionRefused
from dura.records.action_previews import Plan
lazy from dura.db.backend import Backend
lazy from dura.engine import DurableEngine
lazy from dura.monitor.describe_preview import sentences


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRequest(Request):
    """An action on a task."""

    @property
    def task_id(self) -> str:
        """The id of the target task."""
        return self.target.task_id or ""

    def has_moved_on(self, refusal: ActionRefused) -> bool:
        """Whether the task has another run, claim or state than the operator saw."""
        return refusal.superseded or refusal.present not in (None, self.target.state)


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedRequest(TaskRequest):
    """An action whose effects on a task and its descendants can be previewed as a `Plan`."""

    seen_plan: Plan | None = None
    """The plan that the operator has confirmed. The action is refused if its current plan has additional risks."""
    allow: tuple[str, ...] = ()
    """Names or patterns of the steps that a requeue may repeat or ignore, besides those in `seen_plan`."""

    @property
    def allowed(self) -> tuple[str, ...]:
        """Patterns for all steps that the operator has consented to."""
        return (*self.allow, *map(escape, self.seen_plan.at_risk if self.seen_plan else ()))

    @abstractmethod
    def plan(self, database: Backend) -> Plan | None:
        """Return what the action would do now, or None if there is no plan, as when the action does not apply.

        Raises:
            ActionRefused: The action would be refused.
        """

    @property
    def has_preview(self) -> bool:
        return True

    def preview(self, database: Backend) -> Plan:
        if (plan := self.plan(database)) is None:
            raise ActionRefused(self._why_no_plan(database) or "the task has changed since you saw it")
        return plan

    def _why_no_plan(self, database: Backend) -> str | None:  # noqa: ARG002
        return None

    def command(self) -> tuple[list[str], list[str]]:
        names, options = Request.command(self)
        return names, [*options, *(f"--allow={step}" for step in self.allowed if self.takes_consent)]

    def confirmed_plan(self, engine: DurableEngine) -> Plan | None:
        """Return the current plan, or raise `ActionRefused` if it has risks that `seen_plan` did not show.

        A risk is an effect of the task that may be repeated or skipped.
        """
        plan = self.plan(engine.database)
        if plan is not None and self.seen_plan is not None and not plan.risks <= self.seen_plan.risks:
            why = (
                "its parent or its children have changed since the preview, so the action may repeat more "
                "steps than were shown. Refresh and retry."
            )
            raise ActionRefused(f"cannot {self.name} task {self.task_id}: {why}", superseded=True)
        return plan


def with_plan(
    outcome: Outcome, plan: Plan | None, engine: DurableEngine, *, only_warnings: bool = False
) -> Outcome:
    """Return `outcome` with a description of the executed plan added to its `detail` and `warning`."""
    if plan is None:
        return outcome
    found = sentences([plan], engine.db_path, engine.now(), is_done=True)
    told = "" if only_warnings else " ".join(each.text for each in found if not each.is_warning)
    return replace(
        outcome,
        detail=f"{outcome.detail}. {told}" if told else outcome.detail,
        warning=" ".join(each.text for each in found if each.is_warning),
    )
