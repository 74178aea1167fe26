"""Restricts what a pool claims during an "outage", when one of its `serving` hooks fails to start.

The pool then claims only tasks that do not need the hook, and runs that execute undo steps. The other runs
stay pending in their order, so any other pool can take them at once, and a backlog costs no writes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from dura.db.backend import Backend
from dura.db.work_signal import WorkSignal
from dura.store.claim import ClaimRequest
from dura.store.passing import Search, pending_undo_runs


class HookOutage:
    """Tracks whether a pool's `serving` hooks are failing. Only the event loop's thread changes this state."""

    def __init__(
        self,
        database: Backend,
        names: Sequence[str],
        async_names: frozenset[str],
        signal: WorkSignal,
        stopped: Callable[[], bool],
    ) -> None:
        self.error: str | None = None
        """The error of the latest attempt to start the hooks, or None if there is no outage."""
        self._since = ""
        self._database, self._signal = database, signal
        self._names, self._async_names = names, async_names
        self.taken = set(self._names) - self._async_names
        """Names of the tasks that the pool still claims during an outage, as they seem not to need the hooks."""
        self._search = Search(database, self.taken, stopped)

    def note_failure(self, error: str) -> None:
        """Record that a hook failed to start, which begins an outage unless one is under way."""
        if self.error is None:
            self._since = self._database.now()
        self.error = error

    def leave(self, name: str) -> None:
        """Stop claiming this task name during the outage, because it turned out to need the hooks.

        A synchronous function reveals that only by returning a coroutine.
        """
        self.taken.discard(name)

    def end(self) -> None:
        """Let the workers claim all tasks again."""
        self.error = None
        self.taken.update(set(self._names) - self._async_names)
        self._signal.notify_all()

    def narrowed(self, request: ClaimRequest, *, has_slot: bool) -> ClaimRequest:
        """Return the claim request restricted to the runs that the pool can execute during the outage.

        Async undo runs are included only if `has_slot` says that the worker has reserved a slot for one.
        """
        undoing = partial(pending_undo_runs, request=request, names=self._async_names)
        found = self._database.read(undoing) if has_slot else ()
        return replace(request, only=(*found, *self._search.find(request)))

    def stored(self) -> str | None:
        """Return the outage as JSON for the column `dura_pools.serving_failure`, or None if there is none."""
        if (error := self.error) is None:
            return None
        left = [name for name in self._names if name not in self.taken]
        return json.dumps({"since": self._since, "error": error, "tasks": left})
