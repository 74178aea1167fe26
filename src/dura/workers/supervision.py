"""What a supervised process knows of its own state, and tells its supervisor (`processes.py`).

Nothing can end a thread but the end of its process. So a process is replaced if a thread that it has abandoned outlives the grace
period, and also if it has grown too large.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Hashable
from typing import NamedTuple

from dura.locks import Lock
from dura.records import ClaimedTask


class Abandoned(NamedTuple):
    """Code of a task that still executes although nobody waits for it."""

    name: str
    task_id: str
    step: str | None
    """None for the code between the steps."""
    since: float
    """By `time.monotonic`, which is the same in all processes of a machine."""

    def __str__(self) -> str:
        what = "the function" if self.step is None else f"step {self.step!r}"
        return f"{what} of task {self.name} {self.task_id}"


class Supervision:
    """The state of a supervised process. Any thread may use it.

    Args:
        seconds_to_end: How long the process can live at most after it has abandoned a thread that never returns.
        report: Is given all that is abandoned, the oldest first, whenever that changes.
    """

    def __init__(self, seconds_to_end: float, report: Callable[[list[Abandoned]], None]) -> None:
        self.seconds_to_end = seconds_to_end
        self.is_too_large = False
        """Whether the process is being replaced because of its memory."""
        self.begun: Counter[str] = Counter()
        """How many runs have begun in it, by the names of their tasks."""
        self.abandoned: dict[Hashable, Abandoned] = {}
        self._report = report
        self._lock = Lock()

    def note_abandoned(self, key: Hashable, task: ClaimedTask, step: str | None) -> None:
        """Note that code of a task is abandoned. `key` stands for it in `note_return`."""
        with self._lock:
            self.abandoned[key] = Abandoned(task.name, task.task_id, step, time.monotonic())
            self._report(list(self.abandoned.values()))

    def note_return(self, key: Hashable) -> None:
        """Note that code has returned, which may have been abandoned."""
        with self._lock:
            if self.abandoned.pop(key, None) is not None:
                self._report(list(self.abandoned.values()))
