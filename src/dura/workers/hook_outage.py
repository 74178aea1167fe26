"""What a pool claims while a `serving` hook cannot open: the tasks that do not need the hook, and the runs that undo steps.

The other runs stay pending, in their order, so any other pool takes them at once, and a backlog costs no writes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from dura.store.core.backend import Backend
from dura.store.core.work_signal import WorkSignal
from dura.store.operations.claims.claim import ClaimRequest
from dura.store.operations.claims.passing import Search
from dura.store.operations.claims.undo_runs import pending_undo_runs


class HookOutage:
    """Whether the hooks of a pool fail. Only the thread of its event loop changes that."""

    def __init__(
        self,
        database: Backend,
        names: Sequence[str],
        async_names: frozenset[str],
        signal: WorkSignal,
        stopped: Callable[[], bool],
    ) -> None:
        self.error: str | None = None
        """Why the latest try has failed; None if there is no outage."""
        self._since = ""
        self._database, self._signal = database, signal
        self._names, self._async_names = names, async_names
        self._taken = set(self._names) - self._async_names
        """The tasks that do not need the hooks, as far as the pool knows."""
        self._search = Search(database, self._taken, stopped)

    def note_failure(self, error: str) -> None:
        """Begin the outage, or continue it."""
        if self.error is None:
            self._since = self._database.now()
        self.error = error

    def leave(self, name: str) -> None:
        """Note that a task needs the hooks. An ordinary one shows that only by returning a coroutine."""
        self._taken.discard(name)

    def end(self) -> None:
        """Let the workers claim all tasks again."""
        self.error = None
        self._taken.update(set(self._names) - self._async_names)
        self._signal.notify_all()

    def narrowed(self, request: ClaimRequest, *, has_slot: bool) -> ClaimRequest:
        """The request of a worker during the outage. `has_slot`: whether it can start an async run."""
        undoing = partial(pending_undo_runs, request=request, names=self._async_names)
        found = self._database.read(undoing) if has_slot else ()
        return replace(request, only=(*found, *self._search.find(request)))

    def stored(self) -> str | None:
        """The outage as `dura_pools.serving_failure` has it; None if there is none."""
        if (error := self.error) is None:
            return None
        left = [name for name in self._names if name not in self._taken]
        return json.dumps({"since": self._since, "error": error, "tasks": left})
