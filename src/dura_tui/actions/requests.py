"""Requests of an operator: the target as the screen showed it, what was chosen, and the outcome.

The registry turns them into requests of `dura.actions`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from dura.actions import request
from dura.actions.spawning import SpawnOptions
from dura.actions.tasks import Children
from dura.records import Question, RegisteredTask, Snapshot, Want
from dura_tui import format as fmt

if TYPE_CHECKING:
    from dura.records.plans import Plan

TITLE_CELLS: Final = 60
"""Longer names are cut in the middle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target(request.Target):
    """The row under the cursor, as the screen showed it."""

    sleep_cause: str | None = None
    question: Question | None = None
    """What the task asks people there."""
    step: str | None = None
    """On a task's page, the step that can be given a result."""
    result_form: str | None = None
    """What that result must look like (JSON), if it is known."""
    is_given: bool = False
    """Whether the step has been given one before."""
    is_payload: bool = False
    """Whether that result replaces the payload of an event."""
    converses: bool = False
    """Whether the task waits for a message, or has had one."""
    worker_gone: bool = False
    """Whether the process of its worker is known to be gone."""
    acknowledged: bool = False
    """Whether it has failed, and that is acknowledged."""
    value: str = ""
    """The value of the state key in one line, as it is shown."""
    paused: bool = False
    """Whether the queue or the schedule is paused."""
    many: Selection | None = None
    """The tasks that the row stands for, if it stands for several."""

    @property
    def title(self) -> str:
        """As the screens call it: a task's name and the end of its id, a key with its namespace, a queue, an event."""
        if self.task_id:
            return f"{_clipped(self.name)} {fmt.short_id(self.task_id)}"
        if self.namespace is not None:
            return _clipped(self.namespace if self.key is None else f"{self.namespace}/{self.key}")
        if self.schedule is not None:
            return f"schedule {_clipped(self.schedule)}"
        return f"queue {_clipped(self.queue)}" if self.queue else _clipped(self.event_name or "")


def _clipped(text: str) -> str:
    return fmt.clip_middle(fmt.printable(text), TITLE_CELLS)


@dataclass(frozen=True, slots=True)
class Found:
    """A part of the targets that a selection stands for."""

    targets: tuple[Target, ...]
    """Those to act on, as they were seen."""
    following: str | None = None
    """The next part; None if this is the last."""
    moved: tuple[tuple[Target, str], ...] = ()
    """Those that have changed since they were seen, with what they are now."""
    capped: bool = False
    """Whether there are more than can be read."""


@dataclass(frozen=True, slots=True)
class Selection:
    """Many targets of one action, and how they are found, part by part."""

    title: str
    """What they have in common, for example `failed with TimeoutError`; printable."""
    noun: str
    """What one of them is: `task`, `run`, `event` or `key`."""
    reads: Callable[[Want, str | None], Want]
    """Adds what must be read for a part to what is read anyway; the first part is None."""
    finds: Callable[[Snapshot, str | None], Found | None]
    """Takes the part from a snapshot; None if the snapshot does not have it yet."""
    state: str | None = None
    """The state that all of them have; None if it differs, or if they have none."""
    count: int | None = None
    """How many they are, as far as the screen shows; None if only a search can tell."""

    @property
    def quantity(self) -> str:
        """`all 251`, or `all` if the number is not known."""
        return "all" if self.count is None else f"all {fmt.number(self.count)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionRequest:
    """An action to carry out, with what was chosen in its dialog."""

    action: str
    target: Target = Target()
    reason: str | None = None
    """For the audit entry."""
    event_name: str = ""
    payload: Any = None
    """Of the event."""
    force: bool = False
    """Whether to emit it although it fits the type of no waiting task."""
    until: datetime | None = None
    """When the lease should expire."""
    keep_checkpoints: bool = True
    from_step: str | None = None
    failed_children: Children = "causes"
    """Which of them are requeued with a task."""
    undo: bool = True
    """Whether a task that is cancelled undoes its steps first, if it can."""
    children: bool = True
    """Whether its children are cancelled with it."""
    seen_plan: Plan | None = field(default=None, compare=False)
    """What the dialog showed that the action would do."""
    value: Any = None
    """The new value of the state key, the answer, the message, or the step's result."""
    topic: str = "default"
    """Of the message."""
    merges: bool = False
    """Whether to keep what others have changed in it since `base`."""
    base: Any = None
    """The value that was shown."""
    before: datetime | None = None
    """Clean up tasks that ended before this time."""
    task_name: str = ""
    """Of the task to spawn."""
    params: Any = None
    """Of the new task."""
    changes_only: bool = False
    """Whether `params` has only those that differ from the original's."""
    options: SpawnOptions = field(default_factory=SpawnOptions)
    registered: RegisteredTask | None = None
    """How pools know the new task."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How an action ended."""

    action: str
    done: bool
    text: str
    """One printable line for the operator."""
    refused: bool = False
    """Whether it was not done because the target has changed, or does not fit."""
    moved: bool = False
    """Whether the target has changed since it was seen."""
    warning: str = ""
    """What the operator must not overlook, although it was done; printable."""
