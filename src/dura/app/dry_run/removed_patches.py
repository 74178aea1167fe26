"""Finds the tasks that a removed patch would have kept on the old code, although they never came to ask for it.

A patch in the function's first line is false for each task that began before it was deployed. Such a task stores no answer as long as it
sleeps, so only the tasks that began later show that there was a patch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from dura.app.dry_run.trace import Trace
from dura.app.replay.state import patch_name
from dura.records.outcomes import History
from dura.store.core.backend import Backend
from dura.store.operations.steps.first_writes import FirstWrite, first_writes
from dura.store.operations.steps.positions import Position, read_position

_MOST_PATCHES: Final = 100
"""Of one task name. A patch may have another name in each task."""


class RemovedPatches:
    """Knows the patches with which other tasks have begun. It reads them once for each task name."""

    def __init__(self, database: Backend) -> None:
        self._database = database
        self._latest: dict[str, dict[str, FirstWrite]] = {}
        """By the names of the task and of the patch."""
        self._is_removed: dict[FirstWrite, bool] = {}

    def missed_by(self, trace: Trace, replay: Callable[[Position], Trace]) -> Iterator[str]:
        """The removed patches that were deployed after a replayed task had begun."""
        position, history = trace.position, trace.position.history
        if position.started_at is None or not (history.outcomes or trace.open or position.executing):
            return
        for name, write in self._first_patches(position.name).items():
            # The ids decide if the clock has not moved, as in a sandbox.
            began_before = (position.started_at, position.task_id) < (write.at, write.task_id)
            if began_before and write.step not in history.writes and name not in trace.patches:
                if write not in self._is_removed:
                    self._is_removed[write] = not self._still_asks(write.task_id, name, replay)
                if self._is_removed[write]:
                    yield name

    def _first_patches(self, task_name: str) -> dict[str, FirstWrite]:
        if task_name not in self._latest:
            latest: dict[str, FirstWrite] = {}
            for write in self._database.read(partial(first_writes, task_name=task_name)):
                if (name := patch_name(write.step)) is not None:
                    latest.setdefault(name, write)
            self._latest[task_name] = dict(islice(latest.items(), _MOST_PATCHES))
        return self._latest[task_name]

    def _still_asks(self, task_id: str, patch: str, replay: Callable[[Position], Trace]) -> bool:
        """Whether the code asks for a patch in the task that has stored it. Other tasks may not come to it, because of their parameters."""
        if (position := self._database.read(partial(read_position, task_id=task_id))) is None:
            return False
        # Without its history, the function stops at its first step or wait.
        beginning = replace(
            position, history=History(writes=position.history.writes), ending="", waits={}, retrying=(),
            tried=frozenset(), executing=frozenset(), unread=(),
        )  # fmt: skip
        return patch in replay(beginning).patches
