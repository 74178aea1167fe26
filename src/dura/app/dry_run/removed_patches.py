"""Finds tasks that a removed `ctx.patched` check would have kept on the old code, had they reached it.

Suppose that a deploy adds `if ctx.patched("v2")` as a function's first line. The patch is false for every
task that began earlier, but a sleeping task does not store that answer until it wakes. If the check is
removed before then, nothing in that task's history shows the problem. Only the tasks that began after the
deploy show that the patch existed, so this module reads their histories.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from dura.app.dry_run.trace import Trace
from dura.app.replay.state import patch_name
from dura.db.backend import Backend
from dura.records.outcomes import History
from dura.store.positions import FirstPatch, Position, first_patches, read_position

_MAX_PATCHES: Final = 100
"""Maximum number of patches checked per task name. Each task may use a different patch name."""


class RemovedPatches:
    """Detects removed patches from the patch answers that other tasks stored, read once per task name."""

    def __init__(self, database: Backend) -> None:
        self._database = database
        self._latest: dict[str, dict[str, FirstPatch]] = {}
        """Cache of one stored answer for each patch, by task name and then by patch name."""
        self._is_removed: dict[FirstPatch, bool] = {}

    def missed_by(self, trace: Trace, replay: Callable[[Position], Trace]) -> Iterator[str]:
        """Yield the names of patches that were deployed after the traced task began, and are now removed."""
        position, history = trace.position, trace.position.history
        if position.started_at is None or not (history.outcomes or trace.open or position.executing):
            return
        for name, write in self._first_patches(position.name).items():
            # Task ids break the tie if the times are equal, as with a sandbox's fake clock.
            began_before = (position.started_at, position.task_id) < (write.at, write.task_id)
            if began_before and write.step not in history.writes and name not in trace.patches:
                if write not in self._is_removed:
                    self._is_removed[write] = not self._still_checks_patch(write.task_id, name, replay)
                if self._is_removed[write]:
                    yield name

    def _first_patches(self, task_name: str) -> dict[str, FirstPatch]:
        if task_name not in self._latest:
            latest: dict[str, FirstPatch] = {}
            for write in self._database.read(partial(first_patches, task_name=task_name)):
                latest.setdefault(patch_name(write.step), write)
            self._latest[task_name] = dict(islice(latest.items(), _MAX_PATCHES))
        return self._latest[task_name]

    def _still_checks_patch(self, task_id: str, patch: str, replay: Callable[[Position], Trace]) -> bool:
        """Whether the current code still calls `ctx.patched(patch)` when it replays the task `task_id`.

        That task is one that stored an answer for the patch. Tasks with other parameters may never reach the
        check.
        """
        if (position := self._database.read(partial(read_position, task_id=task_id))) is None:
            return False
        # Replay without the task's history, so that the function stops at its first step or wait.
        beginning = replace(
            position, history=History(writes=position.history.writes, patches=position.history.patches),
            ending="", waits={}, retrying=(), tried=frozenset(), executing=frozenset(), unread=(),
        )  # fmt: skip
        return patch in replay(beginning).patches
