"""Schedules the retries of runs that a test sandbox has put back because a `serving` hook failed to start.

A sandbox has no other pool to leave the runs to, and no real time in which to retry the hook. So each run
retries the hook: a few times at once, then at each `drain`, and after delays that double, so that a test can
advance the clock by years.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from dura.base.clock import seconds_between
from dura.base.states import State
from dura.db.transaction import Transaction
from dura.engine import DurableEngine
from dura.errors import TaskNotFound
from dura.records import ClaimedTask
from dura.store.tasks import find_task
from dura.store.waking import make_pending

_TRIES_AT_ONCE: Final = 5

_MIN_PAUSE_SECONDS: Final = 1.0
_MAX_PAUSE_SECONDS: Final = 7 * 86_400.0


class LeftRuns:
    """The runs that one sandbox has put back because a `serving` hook failed to start."""

    def __init__(self) -> None:
        self._failures: dict[str, tuple[int, str]] = {}
        """The number of hook failures and the time of the first one, by run id."""
        self._sleeping: list[tuple[DurableEngine, ClaimedTask]] = []

    def add(self, engine: DurableEngine, task: ClaimedTask) -> float | None:
        """Record that a run goes back to its queue because a `serving` hook failed to start.

        Returns the seconds until the run should be tried again, or None to try it again at once.
        """
        now = engine.database.now()
        failures, since = self._failures.get(task.run_id, (0, now))
        self._failures[task.run_id] = failures + 1, since
        if failures + 1 < _TRIES_AT_ONCE:
            return None
        self._sleeping.append((engine, task))
        return min(max(seconds_between(since, now), _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)

    def wake(self) -> None:
        """Make the runs that `add` has delayed due now, since the test may have repaired the failing hook."""
        sleeping, self._sleeping = self._sleeping, []
        for engine, task in sleeping:
            with suppress(TaskNotFound):
                engine.database.write(partial(_wake, claimed=task))


def _wake(tx: Transaction, claimed: ClaimedTask) -> None:
    task = find_task(tx, claimed.task_id)
    if (task.state, task.run.run_id, task.claim_token) == (
        State.SLEEPING,
        claimed.run_id,
        claimed.claim_token,
    ):
        make_pending(tx, task.run, State.SLEEPING, available_at=tx.now)
