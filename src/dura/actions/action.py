"""What an action is made of: its declaration (`Action`), what the operator saw (`Target`), and its `Request`.

An action is one subclass of `Request` under `@declare`. Its command, its key, its dialog and the command that the
dialog copies are all made from that class.
"""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from datetime import datetime
from enum import StrEnum
from typing import Any, ClassVar, Final, Literal

from dura.base.clock import to_text
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import State
from dura.errors import ActionRefused, EngineError
from dura.parsing.durations import exact_duration
from dura.values.stored_json import with_deep_stack
lazy from dura.db.backend import Backend
lazy from dura.engine import DurableEngine
lazy from dura.monitor.format.cells import state_word
lazy from dura.monitor.format.json_output import escaped
lazy from dura.records import BulkAction, Emitted, Question, RegisteredTask, SentMessage, TaskRef, TaskRow
lazy from dura.records.action_previews import Plan

type Claims = Literal["never", "if named", "always"]
"""When an action is refused because the task's claim token has changed.

With "if named", a command checks the token only if the user gave one as `RUN@TOKEN`. With "always", it defaults
to the token that the lookup found.
"""

type By = str | BulkAction
"""The actor for the audit: a person's name, or the bulk action that a request belongs to."""

# A dataclass evaluates its annotations, but not these aliases. So `dura emit` need not load the monitor's records.
type _Question = Question
type _RegisteredTask = RegisteredTask


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The task, event, state key, queue or schedule that an action applies to, as the operator saw it.

    The engine refuses the action if the target has changed since.
    """

    task_id: str | None = None
    run_id: str | None = None
    claim_token: int | None = None
    name: str = ""
    state: str | None = None
    expires_at: datetime | None = None
    """When the task's lease expires, if the task is running."""
    has_left_work: bool = False
    can_finish: bool = False
    left_undo: tuple[str, ...] = ()
    """`has_left_work`, `can_finish` and `left_undo` are copies of the `Activity` fields of the same names."""
    event_name: str | None = None
    """The name of the event to emit, or of the event that the task waits for."""
    waiting_run_id: str | None = None
    """The id of the run that was seen waiting for `event_name`, or None unless there was exactly one."""
    namespace: str | None = None
    key: str | None = None
    """The key within `namespace`, if the target is an entry of the key-value state."""
    written_at: datetime | None = None
    """When the value of `key` was last written."""
    queue: str | None = None
    schedule: str | None = None
    paused: bool = False
    """Whether the queue or the schedule is paused."""
    sleep_cause: str | None = None
    question: _Question | None = None
    """The question that the task asks with `ctx.ask`, if the row shows one."""
    undo_question: str | None = None
    """The name of the event that answers "resume or undo?", or None if the task is not asking that."""
    step: str | None = None
    """On a task's page, the step that can be given a result."""
    is_payload: bool = False
    """Whether the result of `step` replaces the payload of an event."""
    converses: bool = False
    """Whether the task is waiting for a message, or has been sent one before."""
    worker_gone: bool = False
    """Whether the process of the task's worker is known to have died."""
    is_outdated: bool = False
    """Whether the task's job was started again by another task; see `Activity.is_outdated`."""
    registered: _RegisteredTask | None = None
    """What the workers have registered about the task to be spawned, or None if no worker knows it."""
    acknowledged: bool = False
    """Whether the task has failed and an operator has acknowledged the failure."""

    @property
    def title(self) -> str:
        """The target's name in messages. A subclass may override this with a shorter form."""
        if self.task_id:
            return f"{self.name} {self.task_id}"
        if self.namespace is not None:
            return f"{self.namespace}/{self.key}"
        if self.schedule is not None:
            return f"schedule {self.schedule}"
        return f"queue {self.queue}" if self.queue else self.event_name or ""


class Status(StrEnum):
    """Whether an action on one target was done, skipped or refused. A bulk action's audit entry counts each."""

    DONE = "done"
    SKIPPED = "skipped"
    """The target has changed since it was seen."""
    REFUSED = "refused"
    """The action does not apply to the target as it was seen."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of an action on one target, with the message to show to the operator."""

    text: str
    """What was done, or why nothing was. It may contain control characters."""
    status: Status = Status.DONE
    detail: str = ""
    """A continuation of `text`, which is appended if the display has enough space."""
    warning: str = ""
    """A warning about an action that was carried out, or "". Commands print it on standard error."""
    task: TaskRef | None = None
    """The task and its latest run after the action, if the engine returns them."""
    family: tuple[str, ...] = ()
    """The ids of the descendant tasks that were requeued with the target."""
    spawned: tuple[TaskRef, ...] = ()
    """The tasks of a spawn request, including existing tasks that were found by their idempotency keys."""
    differing: tuple[int, ...] = ()
    """The indexes in `spawned` of the existing tasks that have other parameters than the request."""
    emitted: Emitted | None = None
    sent: SentMessage | None = None
    lease_ends_at: datetime | None = None
    asked_at: datetime | None = None
    """For `RequestStack`, the time at which the stack trace was requested."""
    error: EngineError | None = None
    """The exception with which the engine refused the action, if it did."""

    @property
    def done(self) -> bool:
        """Whether the action was carried out."""
        return self.status is Status.DONE


@dataclass(frozen=True, slots=True)
class Choice:
    """One of the alternatives in a dialog, and what follows from it."""

    label: str
    value: Any
    """The answer that the choice stands for. For a way to do an action, the fields of its request."""
    consequence: str = ""
    """What will happen, in a few words."""
    is_risky: bool = False
    """Whether the choice repeats or destroys something."""


@dataclass(frozen=True, slots=True)
class Option:
    """A field of a request, as a flag of its command and perhaps as a line of its dialog."""

    field: str
    flag: str
    help: str
    metavar: str = ""
    """The name of the flag's value in the help. A flag without one sets the field to `sets`."""
    sets: object = None
    parse: Callable[[str, datetime], Any] = lambda text, _: text
    """Reads the typed value, given the current time. It raises `ValueError` with a message for the operator."""
    group: str = ""
    """The flags of one group exclude each other."""
    label: str = ""
    """The name of the option's line in the dialog, or "" if it has none."""
    hint: str = ""
    """What that line takes, in a few words."""
    initial: str = ""

    def words(self, value: object) -> list[str]:
        """Return the part of a command line that gives the field this value."""
        if not self.metavar:
            return [self.flag] if value == self.sets else []
        if isinstance(value, datetime):
            value = to_text(value)
        elif isinstance(value, float):
            value = exact_duration(value)
        return [] if value is None else [f"{self.flag}={value}"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """The command of an action on tasks. It takes ids and the action's options, and prints `outcomes` as JSON."""

    about: str
    takes: str
    examples: tuple[str, ...]
    filter: str = ""
    """The help of `--filter`, or "" if the command has none."""
    all: str = ""
    """The help of `--all`, or "" if the command has none."""
    asks: Literal["never", "with a filter", "always"] = "never"
    """When the command asks on a terminal before it acts on several tasks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """The declaration of an action: its texts, its key, its options, and the states in which it applies."""

    name: str
    """The action's name in the audit log, and that of its command unless `command` says otherwise."""
    command: str = ""
    hotkey: str
    label: str
    """The action's name beside its key; two words at most."""
    help: str
    title: str
    """The heading of the dialog for one target, with `{}` for the task's name."""
    says: str
    """The dialog's first sentence, without its full stop. `{}` stands for the targets, such as `3 tasks`."""
    verb: str
    """What the key `y` does in the dialog."""
    past: str = ""
    """The verb in the report of a bulk action, as in `Requeued 6 tasks.`, or "" if there is no bulk action."""
    thing: str = "task"
    """What that report counts."""
    states: frozenset[State] = frozenset()
    """The states of the tasks to which the action applies; empty if it is not about tasks."""
    needs: str = ""
    """Why the action is refused in the other states."""
    claims: Claims = "never"
    options: tuple[Option, ...] = ()
    needs_option: bool = False
    """Whether at least one of the options must be given."""
    usage: Usage | None = None
    """The action's command, unless a module of `cli/commands` defines that."""
    ends_waits: bool = False
    """Whether the action ends one particular wait of a task, and so must not affect the task's next wait."""
    is_urgent: bool = False
    """Whether the action is carried out even if its task has woken meanwhile, or its plan cannot be read."""
    whole_store: bool = False
    """Whether the action applies to the whole store, so that the cursor and marked rows do not matter."""
    is_rare: bool = False
    """Whether only the views that offer the action show its key."""
    requests: list[type[Request]] = field(default_factory=list, compare=False)
    """The classes that are declared with this action. The first one says to which targets it applies."""

    @property
    def request(self) -> type[Request]:
        """The class of the action's requests."""
        return self.requests[0]

    @property
    def hint(self) -> tuple[str, str, str]:
        """The action's key, its label, and the monitor's command that starts it."""
        return self.hotkey, self.label, f"screen.act('{self.name}')"


DECLARED: Final[dict[str, Action]] = {}
"""The actions of the modules that are loaded. `dura.actions.registry` has them all."""


def declare[R: type[Request]](action: Action) -> Callable[[R], R]:
    """Return a decorator that enters a class of requests into the table of actions."""

    def enter(request: R) -> R:
        request.action, request.name = action, action.name
        action.requests.append(request)
        DECLARED[action.name] = action
        return request

    return enter


@dataclass(frozen=True, slots=True, kw_only=True)
class Request(ABC):
    """An action on one target. Each action is a subclass, whose fields are its options."""

    action: ClassVar[Action]
    name: ClassVar[str]
    """The action's name in the audit."""
    takes_consent: ClassVar[bool] = False
    """Whether the action may repeat or ignore steps, so that its command has the option `--allow`."""

    target: Target
    objection: str | None = None
    """A reason why the action does not apply, if the caller knows one. `perform` then refuses it at once."""

    # --- before the action -------------------------------------------------------------------------------------------

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        """Return why the action does not apply to the target as the screen shows it, or None if it applies."""
        action = cls.action
        if action.states and target.task_id is None:
            return "no task under the cursor"
        if action.states and target.state not in action.states:
            return f"{action.needs}: {target.title} is {state_word(target.state or '')}"
        return None

    @classmethod
    def unfit(cls, target: Target) -> str:
        """Describe in a few words a target that a bulk action leaves out, or return "" if the action applies."""
        if cls.why_not(target) is None:
            return ""
        cause = f" ({target.sleep_cause})" if target.state in cls.action.states and target.sleep_cause else ""
        return (target.state or "no longer waiting") + cause

    @classmethod
    def is_likely(cls, target: Target) -> bool:  # noqa: ARG003
        """Whether every view shows the action's key for this target, provided that the action applies."""
        return not cls.action.is_rare

    @classmethod
    def is_harmless(cls, target: Target) -> bool:  # noqa: ARG003
        """Whether the action destroys nothing of this target, and repeats only what its plan warns of."""
        return False

    @classmethod
    def remark(cls, target: Target, now: datetime) -> str:  # noqa: ARG003
        """Return what the dialog for this target says below its first sentence, or ""."""
        return ""

    @classmethod
    def ways(cls, plans: Sequence[Plan], *, is_refused: bool) -> list[Choice]:  # noqa: ARG003
        """Return the ways to do the action, the usual one first, given the plans of the usual way.

        `is_refused` says that the usual way is refused for some targets, which therefore have no plan.
        """
        return []

    @property
    def has_preview(self) -> bool:
        """Whether `preview` has anything to read."""
        return False

    def preview(self, database: Backend) -> Plan | None:  # noqa: ARG002
        """Return the plan of the action, if it has one. Raise `ActionRefused` if the action would be refused."""
        return None

    def suits(self, task: TaskRow) -> bool:  # noqa: ARG002
        """Whether the command's `--filter` selects this task, which matches and is in one of the action's states."""
        return True

    @property
    def goal(self) -> tuple[State, ...]:
        """The states that count as success if a task of a `--filter` has reached one of them since the search."""
        return ()

    @property
    def written(self) -> object:
        """The value that the request stores, if any."""
        return None

    def command(self) -> tuple[list[str], list[str]]:
        """Return the arguments after the path, and the options, of the `dura` command that does the same.

        The command names the run and the claim, so that it does nothing if the task has changed.
        """
        target, action = self.target, self.action
        has_claim = action.claims != "never" and target.run_id and target.claim_token is not None
        run = f"{target.run_id}@{target.claim_token}" if has_claim else target.run_id or target.task_id or ""
        return [run], [word for each in action.options for word in each.words(getattr(self, each.field))]

    # --- the action --------------------------------------------------------------------------------------------------

    @abstractmethod
    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Carry out the action, and return its outcome. Use `perform`, which also turns refusals into outcomes."""

    def call_together(
        self,
        engine: DurableEngine,  # noqa: ARG002
        targets: Mapping[str, Target],  # noqa: ARG002
        bulk: BulkAction,  # noqa: ARG002
    ) -> dict[str, Outcome]:
        """Apply this action to some of `targets` in one transaction. Those and their outcomes are by task id.

        By default, none is changed.
        """
        return {}

    def worded(self, refusal: EngineError) -> str:
        """Return the message to show to the operator when the engine refuses this request."""
        return str(refusal)

    def has_moved_on(self, refusal: ActionRefused) -> bool:
        """Whether the engine refused the request because the target has changed since the operator saw it."""
        return refusal.present is not None


def person(actor: By) -> str:
    """Return the actor's name, for an action that cannot be part of a `BulkAction`."""
    assert isinstance(actor, str), "this action cannot be part of a bulk action"
    return actor


def as_json(value: Any) -> str:
    """Return a value as JSON with unprintable characters escaped, for use on a command line."""
    return escaped(with_deep_stack(lambda: json.dumps(value, ensure_ascii=False)))
