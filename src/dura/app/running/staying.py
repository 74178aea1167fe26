"""Whether the run of an ordinary function stays at a wait, or is parked.

Parking at every wait would make a long task quadratic. So a run with a long history keeps its worker for a moment, as long as the pool
does not need it. A stay has two writes: one look begins the waits, and another one stores their outcomes or parks the run.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from dura.app.replay.state import Replay
from dura.clock import seconds_between
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import StoreError
from dura.reserved import WaitKind
from dura.store.core.connection import Connection
from dura.store.lifecycle.limits import is_place_wanted
from dura.store.operations.events import Look, Wait
from dura.store.operations.stays import has_happened, may_stay

R = TypeVar("R")

_LONG_HISTORY: Final = 50
"""From so many outcomes on, a replay costs more than the additional write of a stay."""

_DEADLINE_MARGIN: Final = 1.0
"""Seconds before its task's deadline at which a run is parked. At the deadline, its pool would take it for one that hangs."""


class Threads(Protocol):
    """See `StepThreads`."""

    def alone(self, call: Callable[..., R], *args: object) -> R:
        """Make a call that may end the run, while no step executes or begins."""


class Waiting(Protocol):
    """See `TaskRun`."""

    claim: CurrentClaim
    engine: DurableEngine
    replay: Replay

    @property
    def threads(self) -> Threads:
        """The threads that execute its steps."""

    @property
    def stopped(self) -> bool:
        """Whether nothing more can be done in this run."""

    def look(self, waits: Sequence[Wait], **how: Any) -> Look:
        """Find out which waits have ended. If the run is parked instead, it stops."""


def stay_or_park(run: Waiting, waits: Sequence[Wait]) -> Look:
    """Return the outcomes of all these waits, or park the run."""
    pool, replay, seconds = run.claim.pool, run.replay, 0.0
    if pool is not None and len(replay.history.outcomes) + len(replay.finished) >= _LONG_HISTORY:
        with suppress(StoreError):  # The look meets it again, and deals with it.
            seconds = pool.seconds_to_stay()
    if pool is None or not seconds or not all(_may_end_within(each, seconds) for each in waits):
        return run.threads.alone(run.look, waits)
    first = run.threads.alone(partial(run.look, waits, parks=None))
    if not (left := [each for each in waits if each.step not in first.outcomes]):
        return first
    with suppress(StoreError):
        pool.stay(seconds, partial(_is_over, run, left.copy(), first.due_at))
    last = run.threads.alone(run.look, left)
    return last._replace(outcomes=first.outcomes | last.outcomes)


def keeps_others_waiting(run: Waiting) -> bool:
    """Whether another task waits for the place under a limit that the run would give up if it were parked."""
    with suppress(StoreError):  # The look meets it again, and deals with it.
        return run.engine.database.read(partial(is_place_wanted, task_id=run.claim.task.task_id))
    return False


def _may_end_within(wait: Wait, seconds: float) -> bool:
    if wait.kind is WaitKind.SLEEP:
        return wait.timeout_seconds is not None and wait.timeout_seconds <= seconds
    return wait.question is None  # People take longer.


def _is_over(run: Waiting, left: list[Wait], due_at: str) -> bool:
    """Whether the waits have ended, or the run has to leave. Removes waits that have ended from `left`, so that each is read once."""
    database, deadline = run.engine.database, run.claim.notes.deadline_at
    now = database.now()
    if run.stopped or now >= due_at or (deadline and seconds_between(now, deadline) <= _DEADLINE_MARGIN):
        return True

    def read(connection: Connection) -> bool:
        while left and has_happened(connection, left[-1]):
            left.pop()
        return not left or not may_stay(connection, left[-1], run.claim.task.queue)

    return database.read(read)
