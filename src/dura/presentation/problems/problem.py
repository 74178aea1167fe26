"""A line of the verdict."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Final

from dura.filters import to_line
from dura.presentation.cells import Cell
from dura.records import Condition
from dura.text.display import number

MORE_WORKERS: Final = "start more workers"
"""The advice that `stale_runs` replaces while a task outlasts its lease."""
RAISE_QUEUE_LIMIT: Final = "raise the queue's limit with `app.queue(NAME, concurrency=...)`"


class Severity(StrEnum):
    """How much a problem matters. The values are part of the JSON, and never change."""

    NOTICE = "notice"
    """Worth knowing, but no alarm."""
    WARNING = "warning"
    CRITICAL = "critical"
    """Tasks cannot finish until somebody acts."""


class Kind(StrEnum):
    """What a problem is. The values are part of the JSON and of metrics, and never change."""

    MOVED = "moved"
    DEADLOCK = "deadlock"
    HUNG = "hung"
    BLOCKED_LOOP = "blocked_loop"
    CRASHES = "crashes"
    WORKER_DIED = "worker_died"
    LEASE_EXPIRED = "lease_expired"
    LEASE_EXPIRING = "lease_expiring"
    NO_POOL = "no_pool"
    NOT_TAKEN = "not_taken"
    CANNOT_RUN = "cannot_run"
    SERVING_FAILED = "serving_failed"
    MIXED_CODE = "mixed_code"
    PAUSED = "paused"
    KEY_BACKLOG = "key_backlog"
    BACKLOG = "backlog"
    STUCK = "stuck"
    SLOWER = "slower"
    UNMET_EXPECTATION = "unmet_expectation"
    RATE_DEADLINE = "rate_deadline"
    SCHEDULE_PAUSED = "schedule_paused"
    SCHEDULE_UNSERVED = "schedule_unserved"
    SCHEDULE_STUCK = "schedule_stuck"
    FAILED = "failed"
    UNDO_FAILED = "undo_failed"
    ASKS_BEFORE_UNDO = "asks_before_undo"
    RETRYING = "retrying"
    QUESTIONS = "questions"
    OTHER_ARGUMENTS = "other_arguments"
    WRITE_LOCK = "write_lock"
    LOW_DISK = "low_disk"
    JOB_FAILING = "job_failing"
    FAILING_PROCESS = "failing_process"
    LARGE_LOG = "large_log"
    UNKNOWN = "unknown"
    ALERT = "alert"


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that an operator should know of."""

    kind: Kind
    severity: Severity
    weight: int
    """Among those of the same severity, the largest comes first."""
    key: str
    """Identifies the problem for as long as it lasts."""
    label: str
    """The subject of the sentence, such as `print_label` or `5 questions`. It is printable."""
    sentence: str
    """The rest of the sentence, such as `has hung for 7m`. It is printable, and says the main thing first."""
    aside: str = ""
    """The part of the sentence that is in brackets, with them and the space before them."""
    view: str
    """The view that shows more: the name that `dura-tui --view` takes."""
    filter: str = ""
    """The filter to open it with."""
    task_id: str | None = None
    """The task that causes it, if one does."""
    tasks: int = 0
    """Number of tasks that it concerns, with those that it holds up."""
    advice: str = ""
    """What helps, in words."""
    actions: tuple[str, ...] = ()
    """The names of the monitor's actions that follow the advice."""
    subject: str = ""
    """The queue, schedule, process, type of error or task name that it is about, if any."""
    is_clause: bool = False
    """Whether the sentence has a subject of its own, as in `4 tasks failed`. In one line, a colon then follows the label."""
    is_early: bool = False
    """Whether the problem is a notice only because a worker is still expected to start.

    Such a notice is shown before the other notices, together with its advice.
    """

    @property
    def parts(self) -> tuple[str, str]:
        """The sentence without its aside, and the aside without its brackets."""
        if not self.aside or self.aside not in self.sentence:
            return self.sentence, ""
        before, _, after = self.sentence.rpartition(self.aside)
        return before + after, self.aside[2:-1]

    @property
    def text(self) -> Cell:
        """The whole sentence, for one line."""
        return ((self.label, "bold"), (f"{':' * self.is_clause} {self.sentence}", ""))


def worst(problems: Iterable[Problem]) -> Severity | None:
    """The highest severity among the problems; None if there are none."""
    return max((problem.severity for problem in problems), key=list(Severity).index, default=None)


# --- words ------------------------------------------------------------------------------------------------------------


def bound(count: int, *, capped: bool) -> str:
    """A number that may be too low."""
    return f"at least {number(count)}" if capped else number(count)


def tasks_wait(count: int, *, capped: bool = False) -> str:
    """For example `1 task waits` or `at least 24 tasks wait`."""
    return f"{bound(count, capped=capped)} {'task waits' if count == 1 else 'tasks wait'}"


def seconds_since(moment: datetime | None, now: datetime) -> float:
    """0 if the moment is not known."""
    return 0.0 if moment is None else (now - moment).total_seconds()


def field_filter(field: str, *values: str) -> str:
    """The filter line for any of these values of a field; empty if there are none."""
    return to_line((Condition(field=field, values=values),)) if values else ""


def text_filter(text: str) -> str:
    """The filter line for a view that has no fields."""
    return to_line((Condition(field="text", values=(text,)),), ())
