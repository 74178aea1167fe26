"""The states of one execution, and all transitions between them.

Three things happen to an execution, each at most once, and any thread may cause them:

- Its function leaves the state `EXECUTING` (`FunctionState`), and finally ends (`is_released`).
- It stops without a result (`End`). The function may still be executing then, but its calls raise `Stop`.
- The hooks hear of the task's end (`Report`). After a timeout, that can precede the end of the function.
"""

import os
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from threading import current_thread, main_thread
from typing import Final, NamedTuple

from dura.app.definitions.task_definition import Definition
from dura.app.replay.replay import Replay, Stop
from dura.base.clock import seconds_between
from dura.db.settlement import Settlement
from dura.errors import (
    StoreError,
    WorkflowSuspended,
)
from dura.store.claim_state.held_claim import Claim, ClaimEnd
from dura.store.queries import engine_queries


class StopKind(Enum):
    """How an execution has stopped."""

    WRITTEN = auto()
    """The run is parked, settled or lost already, or its pool gives it back."""
    RESUME = auto()
    """The run goes on later, with the same attempt."""
    DEFER = auto()
    """The run is left to workers with other code."""
    RETRY = auto()
    """The attempt has failed, and another one may follow."""
    FAIL = auto()
    """No attempt follows. The task fails, asks an operator, or runs its undo steps."""


class End(NamedTuple):
    """Why an execution has stopped without a result."""

    settlement: Settlement | None = None
    unfit: Exception | None = None
    """Why this code cannot run the task, if the way is `DEFER`."""
    on_purpose: bool = False
    """Whether the failure is an expected one, such as a `GiveUp`, and not a bug or outage.

    It matters after the last attempt. It is set for `StopKind.RETRY` too, because the store may find that this
    attempt was the last.
    """
    hung: bool = False
    """Whether the replay that collects the undo steps must stop as soon as it has found the last one.

    The code after that point would hang again, or repeat a side effect.
    """
    is_late: bool = False
    """Whether the task has missed its deadline."""
    may_hide_undo: bool = False
    """Whether the function has failed by accident right after a step, whose undo step may be on a later line."""
    met_cancellation: bool = False
    """Whether the thread of an ordinary function has found the task cancelled, so that it stands at that call."""

    @property
    def kind(self) -> StopKind:
        """How the execution has stopped."""
        if self.settlement is None:
            return StopKind.WRITTEN if self.unfit is None else StopKind.DEFER
        if self.settlement.interrupted:
            return StopKind.RESUME
        return StopKind.RETRY if self.settlement.retryable else StopKind.FAIL


class FunctionState(Enum):
    """How the task's function is doing. It only moves forward, and may skip a state."""

    EXECUTING = auto()
    """The function is busy, or has ended with an exception."""
    UNWINDING = auto()
    """`raise_if_cancelled` has raised `Stop`. The execution goes on, so that `finally` blocks can write."""
    RETURNED = auto()
    """The function has returned, or has called `ctx.restart`. In both cases, no replay follows."""


class Report(Enum):
    """What the `ended` hooks have heard. It only moves forward, and may skip a state."""

    NOTHING = auto()
    TRACKERS_DUE = auto()
    """The task waits for an operator, and `ErrorTracker` hooks must hear of its failure now."""
    DONE = auto()


_RETURNED: Final = FunctionState.RETURNED


class Lifecycle:
    """How far one execution has come. The methods that end it return the `Stop` that the caller must raise."""

    stopped = False
    """Whether the execution has ended, so that any further call of the context raises `Stop`."""
    stopped_by = End()
    function = FunctionState.EXECUTING
    report = Report.NOTHING
    is_released = False
    """Whether the function and the hooks around it have ended."""
    has_overrun = False
    """Whether the function was still busy at the task's timeout or deadline."""
    _at_deadline: Callable[[], None] | None = None

    def __init__(self, definition: Definition, claim: Claim, replay: Replay) -> None:
        self._definition, self._claim, self._replay = definition, claim, replay

    # --- the function ---------------------------------------------------------------------------------------

    @property
    def has_returned(self) -> bool:
        """Whether the function has returned, or has called `ctx.restart`."""
        return self.function is _RETURNED

    @property
    def is_unwinding(self) -> bool:
        """Whether `raise_if_cancelled` is ending the function."""
        return self.function is FunctionState.UNWINDING

    def note_unwinding(self) -> None:
        """Record that `raise_if_cancelled` raises `Stop` between the steps."""
        if self.function is FunctionState.EXECUTING:
            self.function = FunctionState.UNWINDING

    def note_return(self) -> None:
        """Record that the function has returned or restarted its task. Raise `Stop` if the execution has ended."""
        if self.stopped:
            raise Stop
        self.function = _RETURNED

    def release(self) -> None:
        """Record that the function and the hooks around it have ended."""
        self._at_deadline, self.is_released = None, True

    # --- the deadline and the timeout -----------------------------------------------------------------------

    def watch_deadline(self, end: Callable[[], None]) -> None:
        """Let `expire` call `end`, which ends the execution while the function is busy."""
        self._at_deadline = end

    def expire(self, end: Callable[[], None] | None = None) -> None:
        """End an execution that is still busy at its task's deadline, or with `end` at its timeout.

        Only the first call has an effect.
        """
        if (at_deadline := self._at_deadline) is not None:
            self._at_deadline, self.has_overrun = None, True
            (end or at_deadline)()

    def note_overrun(self) -> None:
        """Record that the task's timeout has interrupted an async function."""
        self.has_overrun = True

    # --- the end --------------------------------------------------------------------------------------------

    def finish(self, end: End, *, replaces: bool = False) -> Stop:
        """Stop the execution. The first end counts, unless a later one `replaces` it."""
        if replaces or not self.stopped:
            self.stopped_by, self.stopped = end, True
            self._replay.end()
        return Stop()

    def stop(self, settlement: Settlement | None = None) -> Stop:
        """End the run, and return the `Stop` that the caller raises to unwind the function.

        `settlement` is the result that the worker then stores for the run, such as a failure. None stores
        nothing.
        """
        return self.finish(End(settlement))

    def park(self) -> Stop:
        """End this execution after the store has suspended or requeued its run, and return the `Stop` to raise."""
        self._claim.end(ClaimEnd.PARKED)
        return self.stop()

    def pause(self, until: str | None = None, failed: Settlement | None = None) -> Stop:
        """End the run so that the task resumes later, and return the `Stop` to raise.

        Args:
            until: The time at which to resume, or None for as soon as possible.
            failed: The failure of a step that is to be retried. It is recorded for this run, and a new run follows.
                Without it, the same run is claimed again.
        """
        delay = None if until is None else seconds_between(self._claim.database.now(), until)
        if failed is not None:
            return self.stop(failed._replace(delay=delay or 0.0))
        return self.stop(Settlement.interruption(self._claim.task, delay))

    def cut_short(self) -> Stop:
        """Like `pause`, for a run whose work the stop of its pool has interrupted."""
        return self.stop(Settlement.stop(self._claim.task))

    def leave_to_others(self, why: Exception) -> Stop:
        """End the run because this version of the code cannot use the task's stored values.

        The task returns to the queue, where a worker with other code may claim it. Returns the `Stop` to
        raise.
        """
        if not self.stopped and self._claim.policy is not None:
            self._claim.policy.note_unfit(why)
        return self.finish(End(unfit=why))

    # --- the hooks ------------------------------------------------------------------------------------------

    @property
    def is_reported(self) -> bool:
        """Whether the hooks were told of the task's end."""
        return self.report is Report.DONE

    def note_trackers_due(self) -> None:
        """Record that the task has failed for good, but waits for an operator instead of ending."""
        if self.report is Report.NOTHING:
            self.report = Report.TRACKERS_DUE

    def note_reported(self) -> None:
        """Record that the `ended` hooks are being called."""
        self.report = Report.DONE

    # --- questions ------------------------------------------------------------------------------------------

    def will_undo(self) -> bool:
        """Whether the task has failed permanently, and will undo its steps or ask whether to undo them."""
        end = self.stopped_by
        return end.kind is StopKind.FAIL and end.settlement is not None and not end.settlement.undone

    def is_failure(self, error: BaseException) -> bool:
        """Whether an exception counts as a failure of the task's function.

        The run's own `Stop`, a suspension, Ctrl-C on the main thread and any exception in a forked process do
        not count.
        """
        if os.getpid() != self._claim.pid or isinstance(error, WorkflowSuspended):
            return False
        if isinstance(error, Stop):
            # This run raises `Stop` in only three cases: it has ended, it is replaying to find undo steps, or
            # its task is cancelled. Any other `Stop` has leaked from another run, and counts as a failure.
            return not (self.stopped or self._replay.collects_undos or self.is_unwinding)
        return not isinstance(error, KeyboardInterrupt) or current_thread() is not main_thread()

    def is_draining(self) -> bool:
        """Whether the pool is shutting down, so that the run must return to the queue before its next step."""
        pool = self._claim.pool
        if pool is None or not self._definition.takes_context or not pool.is_stopping():
            return False
        # If the process is being replaced for using too much memory, let the run finish one new step first.
        # Otherwise, a function whose replay alone uses too much would never progress.
        return bool(self._replay.finished) or pool.supervision is None or not pool.supervision.is_too_large

    def is_cancelled(self) -> bool:
        """Whether the task was cancelled during this run. Returns False if the store cannot be read."""
        if self._replay.ending is not None:
            return False  # The task is already being undone, and its undo steps are retried as usual.
        try:
            return self._claim.database.read(
                partial(engine_queries.is_cancelled, task_id=self._claim.task.task_id)
            )
        except StoreError:
            return False
