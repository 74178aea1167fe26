"""What the engine's calls take and return."""

from collections.abc import Callable
from dataclasses import field, fields
from typing import Any

from dura.base.ids import new_id
from dura.base.runtime.lazy_dataclass import dataclass


def maker[R](record: type[R]) -> Callable[..., R]:
    """Return a function that builds the dataclass `record` from positional arguments, in the order of its fields."""
    names = [field.name for field in fields(record)]  # type: ignore[arg-type]  # records are dataclasses
    return lambda *values: record(**dict(zip(names[: len(values)], values, strict=True)))


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskRef:
    """A task that a call has spawned or changed, with its run."""

    task_id: str
    run_id: str
    attempt: int
    """The number of the attempt that this run records, counted from 1."""
    created: bool
    """True if the call has created the task.

    It is false if the task existed before, for example because its idempotency key was known.
    """


@dataclass(frozen=True, kw_only=True, slots=True, weakref_slot=True)
class ClaimedTask:
    """A run that a worker has claimed. A handler gets it as its second argument."""

    run_id: str
    """The id of the claimed run."""
    task_id: str
    attempt: int
    """The number of the task's attempt, counted from 1."""
    name: str
    params: Any
    """The parameters with which the task was spawned."""
    claim_token: int | None = None
    """The fencing token, a number that identifies this claim.

    It rises with every claim of the run, even after a backup was restored, and a call with an old token
    changes nothing.
    """
    queue: str = "default"
    reclaims: int = 0
    """How many times the lease of this attempt has expired."""
    deferrals: int = 0
    """How many times a worker has put the run back because it could not run it."""
    linked: int = 0
    """1 if the task's end affects its parent or the tasks that share its limit, and otherwise 0."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskInfo:
    """A task's current state, from `get_task`."""

    task_id: str
    state: str
    """`pending`, `running`, `sleeping`, `completed`, `failed` or `cancelled`."""
    attempts: int
    """How many attempts the task has had, including the one that is waiting or under way."""
    result: Any = None
    """What the handler returned, if the task has completed."""
    failure_reason: Any = None
    """Why the last attempt failed, if the task has failed."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailureInfo:
    """A failed attempt, from `recent_failures`."""

    run_id: str
    """The id of the run that failed."""
    task_id: str
    task_name: str
    attempt: int
    """The number of the attempt that failed. The count continues across calls of `ctx.restart`."""
    failed_at: str
    """When the attempt failed, as text in the store's time format."""
    failure_reason: Any
    """Why the attempt failed, as a decoded value."""
    reason_text: str | None = None
    """The reason as it is stored, as JSON text."""
    params: str | None = field(default=None, compare=False)
    """The task's parameters, as JSON text. Only a monitor's snapshot fills in this field."""
    round: int = field(default=1, compare=False)
    """The round in which the attempt failed, counted from 1.

    Each `ctx.restart` begins a new round. Only a monitor's snapshot fills in this field.
    """
    idempotency_key: str | None = field(default=None, compare=False)
    """The task's idempotency key. Only a monitor's snapshot fills in this field."""
    label: Any = field(default=None, compare=False, repr=False)
    """Internal: the same as `Labelled.label`. That class is not named here, since a spawn must not load it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Emitted:
    """The outcome of `emit_event`."""

    event_name: str
    first: bool
    """False if the event had been emitted before, in which case nothing has changed."""
    woken: tuple[str, ...]
    """The ids of the tasks that were waiting for the event, and are now due."""


@dataclass(frozen=True, kw_only=True, slots=True)
class OpenQuestion:
    """A question that a task asks people, from `open_questions`."""

    task_id: str
    task_name: str
    step: str
    """The name of the step that asks."""
    question: str
    details: Any
    """The details that the task has attached to the question."""
    form: dict[str, Any]
    """What an answer must look like, in a subset of JSON Schema."""
    to: str | None
    """Whom the question is for, or None."""
    asked_at: str
    """When the question was asked, as text in the store's time format."""
    expires_at: str | None
    """When the time for an answer ends, as text in the store's time format. It is None if that time never ends."""
    event_name: str
    """The name that identifies the question. If the details change, the question gets another name."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Finding:
    """Something wrong in a store, from `check`."""

    rule: str
    """What should be true of the store, but is not."""
    breaches: tuple[str, ...]
    """Up to 20 ids of the rows that break the rule, or SQLite's own messages."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SentMessage:
    """The outcome of sending a message, from `send_message`."""

    task_id: str
    """The task that the message was sent to."""
    number: int
    """The message's number among the messages of that task, counted from 1."""
    topic: str
    first: bool
    """False if the task already had a message with the same key.

    `number` and `topic` then describe that earlier message.
    """


@dataclass(frozen=True, kw_only=True, slots=True)
class BulkAction:
    """One action on many targets.

    Pass it as the `actor` of each call of the engine, so that the calls share one audit entry.

    Give each call the counts that you have reached so far. A call that changes something updates the entry in
    its own transaction, and counts its own target too. So the entry is correct even if your program is killed
    halfway. Call `end_bulk` after the last call.
    """

    actor: str
    """The name of the person or program that makes the change."""
    reason: str | None = None
    """Why you act. The single calls must not have a `reason` of their own."""
    about: str
    """What the targets have in common, such as `"all tasks that match state:failed"`."""
    total: int
    """The number of targets."""
    changed: int = 0
    """How many targets have been changed so far."""
    skipped: int = 0
    """How many targets were skipped because they had changed since you saw them."""
    refused: int = 0
    """How many targets the action did not apply to."""
    entry: str = field(default_factory=new_id)
    """The key of the audit entry. Keep it when you update the counts, for example with `dataclasses.replace`."""
