"""Describes what an action applies to: one row (`Target`), or many rows to be looked up (`Selection`)."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Literal

from dura.actions import action
from dura.base.text.display import number, printable, short_id
from dura.monitor.format.clipping import clip_middle
from dura.monitor.format.task_labels import task_name
from dura.records import Snapshot, Want
from dura.records.monitor.task_detail import AwaitedTask, Label

MAX_QUOTED_CELLS: Final = 160
"""Maximum width of a name or value in a message, so that the rest fits into the status line's three rows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target(action.Target):
    """The row under the cursor, as the screen showed it."""

    idempotency_key: str | None = field(default=None, compare=False)
    params: str | None = field(default=None, compare=False)
    telling: Label = field(default=Label(), compare=False)
    """The `label` of the row, which says which parameters tell the task from its namesakes."""
    label: str = field(default="", compare=False)
    """The task's name as its list shows it. If empty, `title` derives a name from the key and parameters."""
    from_step: str | None = None
    """On a completed task's page, the step that the operator has selected."""
    result_form: str | None = None
    """The form (a JSON schema) that the result of `step` must match, if it is known."""
    is_given: bool = False
    """Whether an operator has already set the result of `step` manually."""
    error: str | None = field(default=None, compare=False)
    """The type and message of the task's error, if the row has them."""
    value: str = ""
    """The value of the state key in one line, as it is shown."""
    many: Selection | None = None
    """The tasks that the row represents, if the row is a group of tasks."""
    waiting_runs: tuple[str, ...] = field(default=(), compare=False)
    """For the row of an event, the first runs that wait for it."""

    @property
    def wait(self) -> str | None:
        """The name of the event that a bulk emit or a bulk answer would emit for this target."""
        return self.event_name or self.undo_question

    @property
    def as_named(self) -> AwaitedTask:
        """The task as a record from which its label can be made."""
        return AwaitedTask(
            task_id=self.task_id or "",
            name=self.name,
            idempotency_key=self.idempotency_key,
            params=self.params,
            label=self.telling,
        )

    @property
    def title(self) -> str:
        """The target's display name: a task's name and short id, a state key, a schedule, a queue or an event."""
        if self.task_id:
            return f"{_clipped(self.label or task_name(self.as_named))} {short_id(self.task_id)}"
        if self.namespace is not None:
            return _clipped(self.namespace if self.key is None else f"{self.namespace}/{self.key}")
        if self.schedule is not None:
            return f"schedule {_clipped(self.schedule)}"
        return f"queue {_clipped(self.queue)}" if self.queue else _clipped(self.event_name or "")


def _clipped(text: str) -> str:
    return clip_middle(printable(text), MAX_QUOTED_CELLS)


@dataclass(frozen=True, slots=True)
class Found:
    """One page of the targets of a `Selection`."""

    targets: tuple[Target, ...]
    """The targets to act on, as the screen showed them."""
    following: str | None = None
    """The cursor of the next page, or None if this is the last page."""
    moved: tuple[tuple[Target, str], ...] = ()
    """The targets that have changed since the user saw them, each with a description of its new state."""
    in_same_run: tuple[Target, ...] = ()
    """The targets in `moved` that have merely woken, and are still in the run that the user saw."""
    capped: bool = False
    """Whether the selection has more targets than can be read."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The targets of a bulk action, described by two functions that look them up page by page."""

    title: str
    """A printable description of what the targets have in common, such as `failed with TimeoutError`."""
    noun: str
    """The noun for one target: `task`, `run`, `wait`, `event` or `key`."""
    reads: Callable[[Want, str | None], Want]
    """A function that extends a `Want` by the data for the page at a cursor. None means the first page."""
    finds: Callable[[Snapshot, str | None], Found | None]
    """A function that extracts the page at a cursor from a snapshot, or returns None if it is not there yet."""
    state: str | None = None
    """The task state that all targets share, or None if their states differ or they are not tasks."""
    count: int | None = None
    """The number of targets according to the screen, or None if only a search can tell."""
    asking: Literal["none", "some", "all"] = "none"
    """How many of the tasks wait for a decision to resume or undo, according to the screen."""

    @property
    def quantity(self) -> str:
        """The selection's size for a key hint: `all 251`, or just `all` if the number is unknown."""
        return "all" if self.count is None else f"all {number(self.count)}"
