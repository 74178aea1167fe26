"""The records of how the tasks of a name are doing: their number, their errors and their symptoms."""

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import field
from datetime import datetime
from itertools import compress
from typing import Final, Literal

from dura.base.runtime.lazy_dataclass import dataclass

_MAX_KEPT_ERRORS: Final = 3

_MAX_CODES: Final = 10
"""A word that takes more values than this is an id, even if the values repeat."""

_POSSIBLE_ID: Final = re.compile(r"(?<![\w.@-])((?=[\w.-]*[\d@])[\w.@-]+)")
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?(?:Z|[+-]\d\d:?\d\d)?")
"""Matches a timestamp. Its hours and minutes repeat from task to task, and would be mistaken for error codes."""
_HTTP_STATUS: Final = re.compile(r"(?:4[0-2]|50)\d\.?")


@dataclass(frozen=True, kw_only=True, slots=True)
class CountRow:
    """Number of tasks with this queue, name and state."""

    queue: str
    name: str
    state: str
    count: int
    replaced: int = field(default=0, repr=False)
    """Internal: how many of these tasks have failed, but a requeue has replaced them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ErrorCounts:
    """How many tasks have each error. Errors that differ only in an id count as one."""

    commonest: tuple[tuple[str, int], ...] = ()
    """Up to three errors as `type: message`, each with its number of tasks, the commonest first."""
    different: int = 0
    """How many different errors there are."""
    tasks: int = 0
    """How many tasks were counted. In a large group, these are only the latest."""


def count_errors(errors: Sequence[str]) -> ErrorCounts:
    """Count the errors of some tasks. Pass the latest first: it wins a tie, and its ids are the ones that are kept."""
    pieces = {error: _POSSIBLE_ID.split(_TIMESTAMP.sub("0", error)) for error in set(errors)}
    by_wording: defaultdict[tuple[str, ...], list[int]] = defaultdict(list)
    for index, error in enumerate(errors):
        by_wording[tuple(pieces[error][::2])].append(index)
    alike: defaultdict[object, list[int]] = defaultdict(list)
    for wording, indexes in by_wording.items():
        words = [pieces[errors[index]][1::2] for index in indexes]
        codes = [_is_code(values) for values in zip(*words, strict=True)]
        for index, own in zip(indexes, words, strict=True):
            alike[wording, tuple(compress(own, codes))].append(index)
    order = sorted(alike.values(), key=lambda indexes: (-len(indexes), indexes[0]))
    return ErrorCounts(
        commonest=tuple((errors[indexes[0]], len(indexes)) for indexes in order[:_MAX_KEPT_ERRORS]),
        different=len(order),
        tasks=len(errors),
    )


def _is_code(values: Sequence[str]) -> bool:
    """Whether a word with these values tells causes apart. Codes repeat, while an id differs from task to task."""
    distinct = set(values)
    return len(distinct) <= _MAX_CODES and (
        2 * len(distinct) <= len(values) or all(map(_HTTP_STATUS.fullmatch, distinct))
    )


SymptomKind = Literal["failing", "stuck", "growing", "slower", "overdue"]

Behind = Literal["worker", "key", "rate", "retry", "message", ""]
"""What most of the backlog of a task name waits for."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Symptom:
    """A way in which the tasks of a name do worse than usual."""

    name: str
    """The name of the tasks."""
    kind: SymptomKind
    """The kind of the symptom.

    It is `failing` if the tasks fail more than usual, `stuck` if their backlog does not move, `growing` if
    that backlog keeps growing, `slower` if they take longer, or `overdue` if they have waited for an event or
    a poll far longer than tasks of this name usually live.
    """
    since: datetime | None = None
    """When the symptom was first found. It is None if no pool records the store's history."""
    tasks: int = 0
    """How many unfinished tasks have the symptom, or how many messages are unread.

    It is 0 if the symptom is about tasks that have ended.
    """
    capped: bool = False
    """True if they were too many to be counted one by one."""
    behind: Behind = ""
    """What most of the backlog waits for: `worker`, `key`, `rate`, `retry` or `message`. It may be empty."""
    seconds: float | None = None
    """For how many seconds the tasks have waited or failed, or how many seconds they take now."""
    usual_seconds: float | None = None
    """How many seconds are usual, for comparison."""
    growth: int = 0
    """By how much the backlog has grown within `seconds`."""
    failed: int = 0
    """How many attempts have failed within `seconds`, or how many tasks if `for_good` is true."""
    for_good: bool = False
    """True if `failed` counts tasks that failed permanently, instead of attempts."""
    completed: int = 0
    """How many tasks have completed in the same time.

    For the symptom `slower`, this is 0 unless `seconds` and `usual_seconds` describe the slowest tenth of the
    tasks. In that case, it is the number of tasks that were measured.
    """
    fading: bool = False
    """True if the latest minutes were better. The symptom ends if they stay so."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FailingTasks:
    """The live tasks of a name that have made no progress since an attempt failed."""

    name: str
    """The name of the tasks."""
    tasks: int
    capped: bool
    """Whether there may be more."""
    since: datetime | None
    """When the earliest of these failures happened."""
    seconds: float
    """The longest time, in seconds, from the first to the latest failure of one task."""
    error: str
    """The type and message of the latest failure of a task with this name."""
    errors: ErrorCounts = field(default_factory=ErrorCounts)
    """How many of the tasks have each error."""
    is_outage: bool = False
    """Whether ten of the tasks have each kept failing for ten seconds, and no task of the name has completed since."""
