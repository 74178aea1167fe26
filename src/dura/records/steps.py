"""The steps of a task: their outcomes, their attempts, and how far they were undone."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from dura.states import OutcomeKind

NOT_STEPS: Final = (OutcomeKind.CANCELLED, OutcomeKind.TIMER, OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE)
"""The kinds of outcomes that a replay needs, but that are not finished steps."""

FINISHED: Final = (None, OutcomeKind.ANSWER, OutcomeKind.MESSAGE, OutcomeKind.SPAWN, OutcomeKind.GROUP)
"""The kinds of steps that have done their work, and would do it again if their outcomes were deleted."""

DROPPED_BY_REQUEUE: Final = (
    OutcomeKind.FAILURE,
    OutcomeKind.TIMEOUT,
    OutcomeKind.FAILED_RESULT,
    OutcomeKind.FAILED_GROUP,
    OutcomeKind.CANCELLED,
    OutcomeKind.TIMER,
)
"""The kinds that a requeue drops unless a success has followed them."""

INSTANTS: Final = (OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE)
"""The kinds that take no time, and may be stored while a step goes on. They say nothing about when the next step began."""

NEUTRAL: Final = (OutcomeKind.RESULT, OutcomeKind.GROUP_RESULT, OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE)
"""The kinds that do not count as such a success."""


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckpointRow:
    """A stored outcome, usually that of a finished step."""

    name: str
    value: str | None
    """JSON text; None for a wait that timed out."""
    size: int
    """Size of the stored value in bytes."""
    finished_at: datetime | None
    seconds: float | None
    """How long the last call of its function took. For a wait, and where that was not measured: the time since the previous step
    finished, or since the attempt started if that was later."""
    seconds_exact: bool
    """False if the attempt was interrupted, so that the step may have taken less."""
    run_id: str | None
    kind: str | None = None
    """An `OutcomeKind`; None for a plain value. In a file older than version 8, it is derived from the name and the value, and is
    None for spawns."""
    topic: str | None = None
    """That of the message, if the step has received one."""
    given_by: str | None = None
    """Who has given this result by hand; None if the task has produced it."""

    @property
    def began_at(self) -> datetime | None:
        """When the last call of its function began, or its wait: `seconds` before it finished."""
        if self.finished_at is None or self.seconds is None:
            return None
        try:
            return self.finished_at - timedelta(seconds=self.seconds)
        except OverflowError:  # The row is damaged.
            return None

    @property
    def timed_out(self) -> bool:
        """Whether the step was a wait that timed out."""
        return self.value is None

    @property
    def failed(self) -> bool:
        """Whether the step has failed for good."""
        return self.kind in (OutcomeKind.FAILURE, OutcomeKind.UNDO_FAILURE)

    @property
    def is_step(self) -> bool:
        """False for a cancelled call, a timer of asyncio, a spawn inside a step, and a write between steps."""
        return self.kind not in NOT_STEPS


@dataclass(frozen=True, kw_only=True, slots=True)
class FailedCall:
    """A call of a step's function that has raised an exception or overrun its timeout. `RetryAfter` is not a failure."""

    step_name: str
    """With `was=`, its former name until the step has finished, as in `StepRetry`."""
    number: int
    """Which attempt of the step it was, from 1. The count begins anew after a requeue, and after a poll's successful call."""
    run_id: str
    began_at: datetime | None
    """None if an older dura made the call, so that only its failed run is known."""
    ended_at: datetime | None
    error_type: str
    message: str
    traceback: str


@dataclass(frozen=True, kw_only=True, slots=True)
class StepRetry:
    """A step that will be called again, since it has failed or raised `RetryAfter`."""

    step_name: str
    """Its former name if it has `was=`; empty for the code between the steps."""
    failures: int
    pauses: int
    """How often it has raised `RetryAfter`."""
    due_at: datetime | None
    """None if it is due at once."""
    reason: str
    """Type and message of its latest exception."""
    attempts: int | None = None
    """How many attempts the step has; None if an older dura has recorded it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ResultForm:
    """What a result must look like that an operator gives to a step."""

    step_name: str
    """With `was=`, its former name until the step has an outcome."""
    form: str
    """JSON text: a form of `dura.forms`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RetryingTasks:
    """Sleeping tasks of one name that wait to call the same step again, in the same run."""

    name: str
    retry: StepRetry
    """That of the task that is due first."""
    tasks: int
    capped: bool
    """Whether there may be more."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AbandonedStep:
    """A step that has overrun its time, and has not returned since."""

    step_name: str
    calls: int
    at: datetime | None
    """When the last of these calls was abandoned."""
    worker_id: str
    presence: str
    """Whether the process that executes it is `alive`, `gone` or `unknown`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class UndoStatus:
    """How far a task that has ended got with undoing its steps. It decides what a requeue does."""

    done: bool
    """If true, a requeue spawns a new task. Otherwise it undoes the rest."""
    needs: str | None
    """A step that the task has never run, and that a requeue runs first because the undo steps need it."""
    unknown: tuple[str, ...]
    """The steps that still executed when it ended. A requeue does not wait for them."""
    replaced_by: str | None = None
    """The task that a requeue has spawned in its place. It cannot be requeued again."""
