"""Cases in which dura knows that it has dropped or repeated work, or has answered a call with an outcome for other input."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Final, NamedTuple


class DiscrepancyKind(StrEnum):
    """What has happened. The values are stored, and never change."""

    SPAWN = "spawn"
    MAP = "map"
    ANSWER = "answer"
    SHARED_KEY = "shared_key"
    STARTED_AGAIN = "started_again"
    UNREAD_MESSAGE = "unread_message"


@dataclass(frozen=True, kw_only=True, slots=True)
class Discrepancy:
    """A case in which a task has dropped or repeated work, or has got an outcome for other input. dura has let the task go on."""

    kind: str
    """One of `spawn`, `map`, `answer`, `shared_key`, `started_again` and `unread_message`. Later releases may add kinds."""
    step_name: str
    """The name of the spawn, the map or the question, or the former name that steps share. It is empty for the other kinds."""
    child_id: str | None
    """The id of the task that a spawn got, or that the first changed item of a map got."""
    used: str | None
    """The arguments with which that task was spawned, as JSON text. It is None if the task has been removed."""
    unused: str | None
    """What the latest such call passed instead, as JSON text: the arguments, the item, or the question and its details."""
    at: datetime | None


@dataclass(frozen=True, kw_only=True, slots=True)
class TasksWithDiscrepancy:
    """The tasks of one name that had a discrepancy of one kind in the last day."""

    name: str
    kind: str
    """See `Discrepancy`."""
    tasks: int
    capped: bool
    """Whether there may be more."""
    latest_task_id: str
    latest_step: str
    """The `step_name` of the latest discrepancy."""
    latest_at: datetime | None


class Words(NamedTuple):
    """How the log, the task's page and the notice describe a kind."""

    what: str
    """Follows the name of the step, or else that of the task."""
    advice: str


_WORDS: Final[dict[str, Words]] = {
    DiscrepancyKind.SPAWN: Words(
        "got an earlier task with other arguments",
        "pass the same arguments in each attempt, or give each spawn a key",
    ),
    DiscrepancyKind.MAP: Words("got the results of other items", "compute the items in a step"),
    DiscrepancyKind.ANSWER: Words(
        "has changed since its answer", "compute the question and its details in a step"
    ),
    DiscrepancyKind.SHARED_KEY: Words("gives several steps one key", "give each step its own was="),
    DiscrepancyKind.STARTED_AGAIN: Words(
        "repeated its code after a wait", "give the task a context, and put its effects into steps"
    ),
    DiscrepancyKind.UNREAD_MESSAGE: Words(
        "ended with an unread message", "send the message to another task if it is still needed"
    ),
}


def words_of(kind: str) -> Words:
    """The words for a kind, also for one that a damaged store names."""
    return _WORDS.get(kind) or Words("had a discrepancy of an unknown kind", "run `dura check`")


def warning(task_name: str, task_id: str, kind: str, step: str = "") -> str:
    """The line for the log."""
    what, advice = words_of(kind)
    subject = f"in task {task_id}, {step!r}" if step else f"task {task_id}"
    return f"{task_name}: {subject} {what}. {advice[0].upper()}{advice[1:]}"
