"""The rows of the monitor's lists, each about one thing in the store.

Times are datetimes in UTC, or None for "never", "not yet", and stored text that is not a time. Values are JSON text as stored; a
long one is cut and ends with `…`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from dura.records.conversation import Conversation
from dura.records.other_arguments import OtherArguments
from dura.records.pacing import Debouncing, RateWait
from dura.records.pools import PoolRow, StepInProgress
from dura.records.progress import Progress, Remaining
from dura.records.queues import KeyLimit, PausedQueue, QueueLimit
from dura.records.reasons import Reason
from dura.records.steps import AbandonedStep, CheckpointRow, FailedCall, ResultForm, StepRetry, UndoStatus


@dataclass(frozen=True, kw_only=True, slots=True)
class CountRow:
    """Number of tasks with this queue, name and state."""

    queue: str
    name: str
    state: str
    count: int


# --- tasks ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskRow:
    """A task in a list."""

    task_id: str
    run_id: str
    """The run of the latest attempt."""
    name: str
    queue: str
    state: str
    attempts: int
    max_attempts: int | None
    priority: int
    enqueued_at: datetime | None
    started_at: datetime | None
    ended_at: datetime | None
    due_at: datetime | None
    """When a sleeping task is due, or the lease of a running one expires."""
    sleep_cause: str | None
    wake_event: str | None
    claim_token: int
    steps_done: int
    """Number of finished steps; if the task declares its steps, of those."""
    steps_total: int | None
    """Number of declared steps; else the number that completed tasks of this name took, or None if there are none."""
    steps_declared: bool
    idempotency_key: str | None
    error: str | None
    """Type and message of the latest failure, shortened; None if no attempt has failed."""
    ending: str | None = None
    """`failed` or `cancelled`, if the task will end so once its handler has undone its steps; else None."""
    undoes: bool = False
    """Whether its handler undoes finished steps before the task fails or is cancelled."""
    progress: Progress | None = None
    """What the running function has reported; None if it reports nothing, or does not run."""
    parent_id: str | None = None
    """The task that has spawned it, which cleanup may have removed."""
    remaining: Remaining | None = None
    """What is left, if it waits for several things."""
    next_retry: StepRetry | None = None
    """The step that its run waits to call again. None if it sleeps after a failed run."""
    undo: UndoStatus | None = None
    """None unless it has begun to undo its steps, and has ended."""
    acknowledged: bool = False
    """Whether it has failed, and an operator has acknowledged that."""
    params: str | None = None
    """JSON text. Of more than 2,000 characters, the beginning, with long values moved to the end. None if the parameters of the
    list are so large that there was no time; a later snapshot has them."""
    debounce: Debouncing | None = None
    round: int = 1
    """Each `ctx.restart` begins a round. `attempts` and `max_attempts` count the runs of all rounds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Loss:
    """The last time that a run was taken back: the lease of its worker had expired, or an operator released it."""

    at: datetime | None
    worker_id: str
    """The worker that lost it."""
    taken_over_by: str | None
    """The worker that went on with it; None if none has yet, and if the run has slept since."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AttemptRow:
    """An attempt of a task."""

    run_id: str
    attempt: int
    state: str
    worker_id: str | None
    available_at: datetime | None
    started_at: datetime | None
    ended_at: datetime | None
    claim_expires_at: datetime | None
    claim_token: int
    reclaims: int
    deferrals: int
    sleep_cause: str | None
    wake_event: str | None
    failure_reason: str | None
    """JSON text."""
    unfit: str | None = None
    """Why the latest worker could not run it with its version of the code."""
    unreached: tuple[str, ...] = ()
    """Finished steps that its code no longer asks for."""
    progress: Progress | None = None
    """The last report of its function."""
    log: str | None = None
    """The last lines that its function logged; only those of the latest five attempts are read."""
    loss: Loss | None = None
    """None if no worker has lost it."""
    round: int = 1
    attempt_in_round: int = 1
    """Each `ctx.restart` begins a round. Both count from 1, while `attempt` counts the runs of all rounds."""

    @property
    def interrupted(self) -> bool:
        """Whether it was claimed more than once, or sleeps, so that other workers may have had it before."""
        waited = self.available_at is None or self.started_at is None or self.available_at > self.started_at
        return bool(self.reclaims or self.deferrals) or waited


@dataclass(frozen=True, kw_only=True, slots=True)
class Question:
    """What a step asks people."""

    step_name: str
    event_name: str
    """Identifies it. If its details change, it is another question."""
    text: str
    details: str
    """JSON text, as is `form`."""
    form: str
    """What an answer must look like: see `dura.forms`."""
    to: str | None
    """Whom it is for."""
    asked_at: datetime | None
    expires_at: datetime | None
    """None if it waits for ever."""
    in_doubt: bool = False
    """Whether it is about a call of its own step, which has `once=True`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Waiter:
    """A step that waits for an event."""

    run_id: str
    task_id: str
    name: str
    """The task's name."""
    step_name: str
    event_name: str
    timeout_at: datetime | None
    waiting: bool
    """Whether the run sleeps on it now; a wait is kept when its attempt fails."""
    question: Question | None = None
    """What it asks, if it waits for an answer that can still be given."""
    remaining: Remaining | None = None
    """What is left, if it waits for several things."""
    rate: RateWait | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Descendant:
    """A task in the tree below another one."""

    task: TaskRow
    depth: int
    """1 for a child, 2 for a child's child."""
    step_name: str
    """The step of its parent that has spawned it."""
    params: str
    """JSON text, the first 2,000 characters."""
    children: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Family:
    """A task's children, their children and so on: how many have which state, and some of them."""

    children: int
    """Number of the task's own children."""
    pending: int
    running: int
    sleeping: int
    completed: int
    failed: int
    cancelled: int
    capped: bool
    """Whether there may be more than were counted by state."""
    tree: tuple[Descendant, ...]
    """Some children, each followed by some of its own. Failed and live ones are preferred."""

    @property
    def live(self) -> int:
        """Number of those that have not ended."""
        return self.pending + self.running + self.sleeping

    @property
    def total(self) -> int:
        """Number of those in all states."""
        return self.live + self.completed + self.failed + self.cancelled


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskDetail:
    """Everything about one task."""

    task: TaskRow
    params: str
    """JSON text, as are `result` and `retry`."""
    result: str | None
    steps: tuple[str, ...]
    """Names of the declared steps."""
    retry: str | None
    max_reclaims: int | None
    attempts: tuple[AttemptRow, ...]
    """The latest 200, oldest first."""
    checkpoints: tuple[CheckpointRow, ...]
    """In the order in which the steps finished."""
    waits: tuple[Waiter, ...]
    parent: TaskRow | None = None
    """None if no task has spawned it, or that was removed."""
    family: Family | None = None
    """None if it has no children."""
    paused: PausedQueue | None = None
    """Its queue, if that is paused."""
    queue_limit: QueueLimit | None = None
    limit: KeyLimit | None = None
    worker_gone: bool = False
    """Whether it is running, but the process of its worker is not there any more."""
    retries: tuple[StepRetry, ...] = ()
    """The steps that will be called again, the one that is due first at the top."""
    abandoned: tuple[AbandonedStep, ...] = ()
    in_progress: tuple[StepInProgress, ...] = ()
    why: tuple[Reason, ...] = ()
    """Why it is not finished, then why the task that it waits for is not, and so on. Empty if it has ended."""
    meta: str | None = None
    """JSON text; None if it has no metadata."""
    notice_of: str | None = None
    """The id of the task whose failure or question it reports, as a notice or a descendant of one."""
    reported: TaskRow | None = None
    """That task; None if cleanup has removed it."""
    conversation: Conversation | None = None
    """None if it has neither messages nor items."""
    failed_calls: tuple[FailedCall, ...] = ()
    """Those of the current round, oldest first: of each step the first and the latest 19, and at most 200."""
    other_arguments: tuple[OtherArguments, ...] = ()
    """Its calls of `spawn` that got an earlier task with other arguments; at most 20."""
    result_forms: tuple[ResultForm, ...] = ()
    """Of the steps that have no result of their own, as far as their types are known."""
    app: str | None = None
    """Where its application is imported from, as `MODULE:APP`; None if no pool has registered that."""
    unfit_payload: ResultForm | None = None
    """The step whose event has brought a payload that the code refuses, if an operator may replace it; with `{}` for an unknown form."""

    def result_form(self, step: str) -> str | None:
        """The form (JSON text) of a step's result, if it is known."""
        forms = (self.unfit_payload, *self.result_forms)
        return next((each.form for each in forms if each and each.step_name == step), None)


@dataclass(frozen=True, kw_only=True, slots=True)
class SeenTask:
    """A task and its latest run as they were seen; an action is refused if the task has another run by then."""

    task_id: str
    run_id: str
    name: str


# --- runs, workers and queues -----------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True, slots=True)
class Lease:
    """A running run and the claim that holds it."""

    run_id: str
    task_id: str
    name: str
    queue: str
    attempt: int
    max_attempts: int | None
    reclaims: int
    max_reclaims: int | None
    claim_token: int
    worker_id: str
    started_at: datetime | None
    """When the attempt was first claimed, by any worker."""
    held_since: datetime | None
    """When this worker claimed it."""
    held_exact: bool
    """False if the attempt was interrupted, so that the worker may have claimed it later."""
    expires_at: datetime | None
    progress: Progress | None = None
    """What the function has reported; None if it reports nothing."""
    in_progress: tuple[StepInProgress, ...] = ()
    params: str | None = None
    """As `TaskRow.params`; None among the leases of a worker."""
    round: int = 1
    """As `TaskRow.round`."""

    @property
    def fails_at_expiry(self) -> bool:
        """Whether the task fails when the lease expires; else the attempt becomes pending again."""
        return self.max_reclaims is not None and self.reclaims >= self.max_reclaims


@dataclass(frozen=True, kw_only=True, slots=True)
class Sleeper:
    """A sleeping run."""

    run_id: str
    task_id: str
    name: str
    queue: str
    attempt: int
    cause: str
    """A `SleepCause`."""
    due_at: datetime | None
    """None if only the event wakes it."""
    event_name: str | None
    step_name: str | None
    deferrals: int
    stray: bool = False
    """Whether its task has ended already, as dura 1.3.0 can leave it; it will wake nevertheless."""
    question: Question | None = None
    """What it asks, if it waits for an answer."""
    remaining: Remaining | None = None
    """What is left, if it waits for several things."""
    unfit: str | None = None
    """Why the latest worker could not run it with its version of the code."""
    resumes: bool = False
    """Whether it has begun, and goes on after its backoff. Otherwise a backoff follows a failed run."""
    next_retry: StepRetry | None = None
    """The step that it calls again then, also after a failed run."""
    params: str | None = None
    """As `TaskRow.params`."""
    rate: RateWait | None = None
    debounce: Debouncing | None = None
    round: int = 1
    """As `TaskRow.round`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DeferredTasks:
    """Sleeping tasks of one name that workers keep putting back, since none of them can run it."""

    name: str
    unfit: str | None
    """Why the latest worker could not run them with its version of the code; None if it does not know the name."""
    tasks: int


@dataclass(frozen=True, kw_only=True, slots=True)
class LostRun:
    """A run that was taken back from its worker."""

    run_id: str
    task_id: str
    name: str
    """The task's name."""
    loss: Loss


@dataclass(frozen=True, kw_only=True, slots=True)
class WorkerRow:
    """A worker of a registered pool, or one that holds leases, or that settled or lost runs within the last hour."""

    worker_id: str
    presence: str
    """`alive`, `gone`, or `unknown` if the id does not tell where to look."""
    leases: int
    leases_capped: bool
    """Whether it may hold more: at most 2,000 leases are read."""
    holding: tuple[Lease, ...]
    """Up to five of its leases, the one that expires first at the top."""
    lost: tuple[LostRun, ...]
    """Runs that were taken back from it within the last hour, the latest first."""
    completed: int
    """Number of tasks within the last hour."""
    failed: int
    """Number of attempts within the last hour."""
    per_minute: float
    """Tasks and attempts a minute, over the last five minutes or as far as the rows read cover them."""
    first_seen: datetime | None
    """When it first did something within the last hour; None if earlier rows were not read."""
    last_seen: datetime | None
    sampled: bool
    """Whether `completed` and `failed` are lower bounds: at most 2,000 rows of each kind are read."""


def strangers(workers: Iterable[WorkerRow], pools: Iterable[PoolRow]) -> list[WorkerRow]:
    """The workers that have not registered, and may be alive."""
    registered = {worker for pool in pools for worker in pool.worker_ids}
    return [each for each in workers if each.presence != "gone" and each.worker_id not in registered]


# --- events -----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True, slots=True)
class EventRow:
    """An emitted event."""

    event_name: str
    payload: str | None
    """JSON text."""
    emitted_at: datetime | None
    emitted_by: str | None
    """The operator who emitted it; None if a program did."""


@dataclass(frozen=True, kw_only=True, slots=True)
class AwaitedEvent:
    """An event that runs wait for."""

    event_name: str
    waiter_count: int
    soonest_timeout: datetime | None
    waiters: tuple[Waiter, ...]
    """The first 50, the soonest timeout first."""
    capped: bool = False
    """Whether there may be more than `waiter_count`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Approval:
    """A run that sleeps on an event, with what is needed to answer it."""

    run_id: str
    task_id: str
    name: str
    queue: str
    attempt: int
    step_name: str
    event_name: str
    timeout_at: datetime | None
    """None if it waits for ever."""
    enqueued_at: datetime | None
    params: str
    """JSON text, the first 2,000 characters."""
    steps_after: tuple[str, ...]
    """The declared steps that follow the waiting one."""
    question: Question | None = None
    """What it asks people; None if it waits for an event of the application."""

    @property
    def since(self) -> datetime | None:
        """When the question was asked; of a run that waits for an event, when its task was created."""
        return self.question.asked_at if self.question else self.enqueued_at


@dataclass(frozen=True, kw_only=True, slots=True)
class PayloadTemplate:
    """What the payload of an event may look like."""

    event_name: str
    source: str
    """`state` for a template in the namespace `templates`, `event` for the payload of an earlier event of the same kind."""
    taken_from: str
    """The template's key, or the earlier event's name."""
    payload: str
    """JSON text."""
    at: datetime | None
    """When the template was stored or the earlier event emitted."""
