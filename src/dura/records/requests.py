"""What callers ask for: conditions on tasks, pages of lists, the parts of a snapshot, and an action on many targets."""

from __future__ import annotations

import sys
from dataclasses import dataclass, field, is_dataclass
from datetime import datetime
from functools import cache
from types import NoneType
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from dura import checks
from dura.errors import InvalidValue, shown
from dura.ids import new_id
from dura.records.history import HistoryQuery

TASK_SORTS: Final = (
    "newest", "oldest", "due", "priority", "attempts", "name", "queue", "state", "id", "progress", "error",
)  # fmt: skip
"""The orders of a task list; a `-` before the name reverses it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Condition:
    """One condition on a task, or on the task of a run."""

    field: str
    """`name`, `queue`, `state`, `step` and `worker` are compared as a whole, or with a pattern in which `*` matches anything;
    `id`, `key`, `parent`, `error` and `event` match by a part. `text` is a part of the name, the id, the idempotency key or the
    parameters. Parts match in any letter case. `age`, `ended` and `attempts` are numbers. `acknowledged` is `yes` or `no`, and
    matches only failed tasks."""
    values: tuple[str, ...] = ()
    """One of them has to match; empty for numbers."""
    relation: str = ":"
    """`:` for equal; for numbers also `>`, `>=`, `<` and `<=`."""
    amount: float = 0.0
    """The number to compare with: seconds of age or since the end, or a number of attempts."""
    negated: bool = False
    """Whether the condition must not hold."""
    moment: datetime | None = None
    """For `ended`, instead of `amount`: the time to compare with, so that `>` means after it."""

    @property
    def names_states(self) -> bool:
        """Whether it is about the state of tasks, or holds only for tasks that have ended."""
        return self.field == "state" or (self.field in ("ended", "acknowledged") and not self.negated)


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskQuery:
    """Which tasks a list shows, in which order, and where its page begins."""

    state: str | None = None
    name: str | None = None
    """The whole name, or a pattern with `*`."""
    queue: str | None = None
    text: str | None = None
    """A part of the name, the id, the idempotency key or the parameters; up to 1,000 characters."""
    where: tuple[Condition, ...] = ()
    """More conditions; `dura.filters.parse` reads them from a line."""
    sort: str = "newest"
    """One of `TASK_SORTS`, with or without a `-` before it."""
    limit: int = 200
    after: str | None = None
    """The `next_page` of the previous page."""

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """All conditions, from the fields and from `where`; free text comes last."""
        fields = (("state", self.state), ("name", self.name), ("queue", self.queue))
        found = [Condition(field=name, values=(value,)) for name, value in fields if value is not None]
        text = [Condition(field="text", values=(self.text,))] if self.text else []
        return (*found, *self.where, *text)


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditQuery:
    """Which audit entries a list shows, the latest first, and where its page begins."""

    actor: str | None = None
    """A part of the actor, in any case; the same for the other fields."""
    action: str | None = None
    target: str | None = None
    """A part of a task's or run's id, an event's name, or a state's namespace and key. It also finds actions on many targets."""
    text: str | None = None
    """A part of the reason, or of what was before or after."""
    where: tuple[Condition, ...] = ()
    """More conditions on `actor`, `action`, `target` and `text`."""
    limit: int = 200
    after: str | None = None
    """The `next_page` of the previous page."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailureKey:
    """Names a group of failures."""

    by: str
    """`error`: grouped by the error's type; `step`: by the task's name and the step that failed."""
    key: str
    where: tuple[Condition, ...] = ()
    """Conditions on its tasks."""


Period = Literal["10m", "1h", "24h"]
"""How far back numbers go."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Want:
    """The parts that a snapshot should have. Parts that are not wanted cost nothing."""

    where: tuple[Condition, ...] = ()
    """Conditions on the tasks of leases, sleepers, approvals and groups of failures."""
    leases: int = 0
    """Maximum number of rows, the next to expire first; 0 for none. The other numbers are maximums too."""
    sleepers: int = 0
    """The next due first."""
    deferred: bool = False
    """Tasks that no worker can run."""
    retrying: bool = False
    """Tasks that wait to call a step again."""
    awaited: int = 0
    """Events that runs wait for, the next deadline first."""
    events: int = 0
    """Emitted events, the latest first."""
    events_like: str | None = None
    """A part of the names of events: emitted ones, awaited ones, and those of approvals; or a part of a question."""
    event: str | None = None
    """An event's exact name: whether it was emitted, and which runs wait for it."""
    waiting: bool = False
    """The number of open questions, and of runs that sleep on an event."""
    approvals: int = 0
    """Open questions, then runs that sleep on an event, the next timeout first. It also fills `waiting`."""
    questions: int = 0
    """Open questions alone."""
    template: str | None = None
    """An event's name: what its payload may look like."""
    failures: int = 0
    """Failed attempts, the latest first."""
    failure_groups: str | None = None
    """The latest failed attempts, grouped by `error` or by `step`."""
    failed_tasks: FailureKey | None = None
    """The failed tasks of this group."""
    workers: bool = False
    pools: bool = False
    """The pools that have registered. `workers` reads them too."""
    registered: bool = False
    """The tasks that they know, with their parameters."""
    holdups: bool = False
    """Why live tasks are not finished. It also fills `queues`, `workers` and `pools`."""
    open_failures: bool = False
    """Failed tasks of the last day that nobody has dealt with."""
    other_arguments: bool = False
    """The tasks in which a call of `spawn` has got an earlier task with other arguments in the last day."""
    symptoms: bool = False
    """The task names that do worse than usual, and the tasks that only fail. It also fills `pools`."""
    queues: bool = False
    schedules: bool = False
    """The schedules of the code, and by task a summary of those that were added at run time."""
    added_schedules: int = 0
    """How many of the latter are listed in `schedules` too."""
    schedules_like: str | None = None
    """Only list schedules with this in their names, or in the names of their tasks."""
    throughput: bool = False
    """Completed tasks and failed attempts in equal periods."""
    period: Period = "10m"
    """How far back these go."""
    times: bool = False
    """How long tasks waited and ran, by name, over the same period."""
    history: HistoryQuery | None = None
    """The recorded history of a task name."""
    tasks: TaskQuery | None = None
    matching: tuple[Condition, ...] = ()
    """The number of tasks that meet these conditions."""
    task_id: str | None = None
    """Everything about this task."""
    namespaces: bool = False
    namespace: str | None = None
    """The keys of this state namespace."""
    state_keys: int = 500
    """Maximum number of them."""
    state_like: str | None = None
    """Only keys that contain this, in any letter case."""
    state_key: str | None = None
    """Only this key, with its full value."""
    audit: int = 0
    """Audit entries as they are stored. `audit_query` returns them decoded, filtered and by page."""
    audit_query: AuditQuery | None = None
    find: str | None = None
    """The task with this id, or with a run of this id; else tasks whose idempotency keys, ids or names contain it. The snapshot
    has them in `found`."""
    found: int = 20
    """Maximum number of tasks that `find` returns."""
    known: bool = False
    """Words from recent rows, to complete a filter with."""
    chosen: tuple[str, ...] = ()
    """The tasks with these ids."""
    finished_steps: tuple[str, ...] = ()
    """The steps that the tasks with these ids have finished."""
    removable: datetime | None = None
    """What a cleanup of everything that ended before this time would remove."""
    entry: tuple[str, str] | None = None
    """The state with this namespace and key, with its full value."""
    complete: bool = False
    """Read without the time limit of half a second, and sort all tasks that match. Set it if you act on the result, or export it.
    A read that cannot be finished raises `StoreError`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BulkAction:
    """One action on many targets. Engine calls take it as their `actor`, and then share one audit entry.

    Each call that changes something rewrites the entry in its own transaction, with one more target than `changed`. Callers
    update the counts as they go on, so the entry says how far the action came, whatever interrupts it.
    """

    actor: str
    """Who acts."""
    reason: str | None = None
    about: str
    """What the targets have in common, for example `all tasks that match state:failed`."""
    total: int
    """Number of targets."""
    changed: int = 0
    """Number of targets changed so far."""
    skipped: int = 0
    """Number of targets that had changed since they were seen."""
    refused: int = 0
    """Number of targets that the action did not apply to."""
    entry: str = field(default_factory=new_id)
    """The key of the audit entry."""


def check_types(value: Any, hint: Any, what: str) -> None:
    """Check that a request, and everything in it, has the types of its fields.

    SQLite would misunderstand a value of a wrong type, or fail on it.

    Raises:
        InvalidValue: A value has a wrong type or is out of range. The message names the field.
    """
    hints = get_args(hint)
    if is_dataclass(hint):
        request_type: type = hint  # type: ignore[assignment]  # a hint is a class, not an instance
        if not isinstance(value, request_type):
            raise InvalidValue(f"{what} must be a {request_type.__name__}, not {shown(value)}")
        for name, field_hint in _field_types(request_type).items():
            check_types(getattr(value, name), field_hint, f"{what}.{name}")
    elif get_origin(hint) is tuple:
        if not isinstance(value, tuple):
            raise InvalidValue(f"{what} must be a tuple, not {shown(value)}")
        if hints[-1] is ...:
            hints = hints[:1] * len(value)
        if len(value) != len(hints):
            raise InvalidValue(f"{what} must have {len(hints)} items, not {shown(value)}")
        for number, (item, item_hint) in enumerate(zip(value, hints, strict=True)):
            check_types(item, item_hint, f"{what}[{number}]")
    elif NoneType in hints:
        if value is not None:
            check_types(value, hints[0], what)
    elif get_origin(hint) is Literal:
        if not isinstance(value, str) or value not in hints:
            raise InvalidValue(f"{what} must be one of {', '.join(hints)}, not {shown(value)}")
    elif hint is str:
        checks.check_text(value, what)
    elif hint is int:
        checks.check_integer(value, what, least=0)
    elif hint is datetime:
        checks.check_optional_time(value, what)
    elif hint is bool and not isinstance(value, bool):
        raise InvalidValue(f"{what} must be True or False, not {shown(value)}")
    elif hint is float and (not isinstance(value, int | float) or not abs(value) <= sys.float_info.max):
        raise InvalidValue(f"{what} must be a finite number, not {shown(value)}")


@cache
def _field_types(request_type: type) -> dict[str, Any]:
    return get_type_hints(request_type)
