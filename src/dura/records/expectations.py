"""What users have declared that they expect of their tasks, and whether the tasks meet it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LATELY_SECONDS: Final = 300.0
"""For how long a late start or completion is reported, even if later ones were in time.

This lets a check that runs every few minutes notice tasks that are late now and then.
"""

MAX_LATE_TASK_IDS: Final = 10
"""How many late tasks are listed by their ids."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Expectation:
    """One argument of a task's `Expect`, and how the tasks compare with it."""

    names: tuple[str, ...]
    """The name of the tasks, followed by their former name if they have one."""
    part: str
    """`start_within`, `finish_within` or `every`."""
    seconds: float
    """The declared duration."""
    late_seconds: float | None = None
    """The longest time that one of the late tasks has taken or, for `every`, the time without a new task.

    The true time may be longer. It is None if the expectation is met.
    """
    tasks: int = 0
    """How many tasks are late."""
    task_ids: tuple[str, ...] = ()
    """The ids of up to ten of the late tasks. The task that has taken longest comes first."""
    queue: str = ""
    """The queue of the task that has taken longest."""
    past: bool = False
    """True if no task is late now.

    The figures then describe the late starts or completions of the last five minutes, or else the latest late
    one.
    """
    capped: bool = False
    """True if there were too many tasks to read, so that more may be late."""
    missing: bool = False
    """True if the workers' code no longer has the task."""
