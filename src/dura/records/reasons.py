"""Why live tasks are not finished."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Final

from dura.records.pacing import Debouncing, RateWait
from dura.records.pools import StackFrame, StepInProgress

LATE_SECONDS: Final = 5.0
"""How long an expired lease may wait for the next claim, and any run for the first worker."""

LONG_WAIT_SECONDS: Final = 30.0
"""How long a run may wait for a worker before its queue is said to fall behind."""

UNFIT_PAYLOAD: Final = "the payload of its event"
"""Begins the note of a task that cannot run because of a payload which an operator may replace."""


class Cause(StrEnum):
    """The kinds of reasons. The values are part of the JSON, and never change."""

    # These lead to another task.
    KEY = "key"
    CHILDREN = "children"
    TASK = "task"
    QUEUE_LIMIT = "queue_limit"
    WORKERS_BUSY = "workers_busy"
    LOOP = "loop"

    # These end by themselves, or when somebody acts.
    RUNNING = "running"
    READY = "ready"
    TIMER = "timer"
    RATE = "rate"
    DEBOUNCE = "debounce"
    RETRY = "retry"
    ABANDONED = "abandoned"
    EVENT = "event"
    QUESTION = "question"
    MESSAGE = "message"
    UNKNOWN = "unknown"

    # These need an operator, unless another worker takes over.
    PAUSED = "paused"
    HUNG = "hung"
    BLOCKED_LOOP = "blocked_loop"
    CRASHES = "crashes"
    WORKER_DIED = "worker_died"
    LEASE_EXPIRED = "lease_expired"
    NO_POOL = "no_pool"
    NOT_TAKEN = "not_taken"
    CANNOT_RUN = "cannot_run"
    DEADLOCK = "deadlock"


@dataclass(frozen=True, kw_only=True, slots=True)
class Reason:
    """Why one task is not finished. In a chain, the next reason is that of the task that it waits for."""

    cause: Cause
    task_id: str
    name: str
    queue: str
    subject: str = ""
    """The key, event, topic, step, worker or operator that the cause is about."""
    note: str = ""
    """The text of a question, the error before a retry, the worker of an abandoned step, a cancelled task that holds a slot,
    why no worker can run the task, or the topics of unread messages."""
    since: datetime | None = None
    until: datetime | None = None
    """When it ends at the latest."""
    count: int | None = None
    """Of slots, busy or idle workers, crashes, or unread messages."""
    step: StepInProgress | None = None
    stack: tuple[StackFrame, ...] = ()
    """Where it hangs, the outermost call first."""
    usual_seconds: float | None = None
    """How long the step took in completed tasks of the same name."""
    rate: RateWait | None = None
    debounce: Debouncing | None = None
    is_late: bool = False
    """Whether the task has missed its deadline, and only waits to undo its steps."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Holdup:
    """Chains that end for the same reason."""

    chain: tuple[Reason, ...]
    """The longest of them."""
    tasks: int
    """Number of tasks that have the reason at its end."""
    waiting: int
    """Number of tasks that wait for those."""
    waiting_since: datetime | None
    growing: bool = False
    """Whether tasks have joined the line for a key since it last moved."""
    capped: bool = False
    """Whether there may be more."""
    task_ids: tuple[str, ...] = ()
    """The tasks that do not fit the code, if there are at most 20."""

    @property
    def end(self) -> Reason:
        """The reason at the end of the chains."""
        return self.chain[-1]


@dataclass(frozen=True, kw_only=True, slots=True)
class OpenFailures:
    """Tasks that failed with the same type of error in the last day, and that nobody has dealt with."""

    error_type: str
    names: tuple[str, ...]
    """Those with the most tasks first."""
    tasks: int
    capped: bool
    """Whether there may be more."""
    first_at: datetime | None
    latest_at: datetime | None
    latest_error: str
    """Type and message, shortened."""
    alike: bool
    """Whether all their messages are the same."""
