"""One run of a task's function: the steps that it has called, what has to be undone if it fails, and the run's outcome.

A context calls this for each step, from the thread that runs the function. The function starts from the top after each wait and each
failure. Steps that have an outcome return it, so that the function gets back to where it was.

A step that fails ends the run, unless that was its last attempt. `Stop` then ends the function; `except Exception` does not catch it.
`settlement` is the run's outcome.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from threading import Lock, current_thread, get_ident, main_thread
from typing import TYPE_CHECKING, Any, Final

from dura.app.run_store import RunStore
from dura.app.steps import ATTEMPTS, Step, Undo, retry_delay
from dura.codec import decode, encode
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import (
    DeadlineExceeded,
    GiveUp,
    InvalidRunState,
    InvalidValue,
    NotStorable,
    RetryAfter,
    StepFailed,
    StoreError,
    TaskCancelledError,
    TaskFailed,
    TransactionError,
    Unfit,
    WorkflowSuspended,
)
from dura.log import logger_of
from dura.store.events import Wait
from dura.store.outcomes import Stored
from dura.store.transitions import NO_LONGER_HELD, Settlement
from dura.values import Codec
from dura.workers.executor import describe, users_part

if TYPE_CHECKING:
    from dura.app.application import Dura

logger = logger_of("dura.app")

_POLL_SECONDS: Final = 0.005

_KEEP_PAUSE: Final = 0.5
"""Seconds before a result that could not be stored is tried again."""

_STORE_PAUSE: Final = 1.0
"""Seconds before a run goes on that has ended because the store could not be used."""


class Stop(BaseException):
    """Ends the function of a task whose run has ended. Do not catch it."""


@dataclass(slots=True)
class TaskRun:
    """The run of a task's function."""

    app: Dura
    store: RunStore
    asked: set[str] = field(default_factory=set)
    """The steps that the function has called."""
    timed_out: set[str] = field(default_factory=set)
    """The steps that have waited in vain for the end of another task."""
    undos: list[Undo] = field(default_factory=list)
    stopped: bool = False
    """Whether nothing more can be done in this run."""
    settlement: Settlement | None = None
    """The run's outcome; None if it completes, or if a call has already ended the claim."""
    busy: set[int] = field(default_factory=set)
    """The threads that execute a step."""
    parking: Lock = field(default_factory=Lock)
    """Held while the run is being parked, so that no thread begins a step meanwhile."""
    process: int = field(default_factory=os.getpid)
    """The id of the process that runs the function, as opposed to a child that it has forked."""
    context: Any = None
    """The context of the function; made even if the function does not take one."""
    loop: Any = None
    """The `AsyncRun` of an async function."""
    replaying: bool = False
    """Whether only steps with an outcome may be called, to find out what has to be undone."""
    _kept: dict[str, str | None] | None = None
    """The outcomes that were stored when the run began."""
    _places: dict[str, int] | None = None
    _misused: bool = False
    """Whether the function has used its context in a way that is not allowed, which another attempt would only repeat."""
    _unreached: list[str] = field(default_factory=list)

    @property
    def engine(self) -> DurableEngine:
        """The store's engine."""
        return self.store.engine

    @property
    def claim(self) -> CurrentClaim:
        """The claim of the run."""
        return self.store.claim

    @property
    def task_id(self) -> str:
        """The id of its task."""
        return self.claim.task.task_id

    # --- steps --------------------------------------------------------------------------------------------------------

    def asked_in_step(self, name: str, what: str) -> InvalidRunState:
        """The error for a call inside a step."""
        self._misused = True
        return InvalidRunState(
            f"{what} {name!r} was called inside another step, whose result already includes it. Call the function directly there, "
            "or make it a separate step before."
        )

    def begin(self, name: str, what: str = "step", *, again: bool = False) -> None:
        """Check that the function may call this step now; `again` allows repeated calls."""
        if self.stopped:
            raise Stop
        if get_ident() in self.busy:
            raise self.asked_in_step(name, what)
        if self.store.engine.database.in_transaction():
            self._misused = True
            raise TransactionError(
                f"{what} {name!r} was called inside a transaction, whose rollback would undo it. Call it after the block, or "
                "use ctx.transaction(...) and tx.spawn(...)."
            )
        if name in self.asked and not again:
            self._misused = True
            raise InvalidValue(
                f"{what} {name!r} was called twice in task {self.task_id}. Give each one its own name; in a loop, put the item into "
                "the name, or use ctx.scope(item)."
            )
        self.asked.add(name)
        if self.claim.notes.deadline_at and not self.claim.notes.ending:
            self.check_deadline()

    def check_deadline(self) -> None:
        """End the run if the task's deadline has passed."""
        deadline = self.claim.notes.deadline_at
        if deadline and self.engine.database.now() >= deadline:
            task = self.claim.task
            is_first_run = task.attempt == 1 and not task.reclaims and self.is_new()
            raise self.fail_for_good(
                DeadlineExceeded(f"the task did not end by its deadline, {deadline}"),
                # The function has not come to all that it registers with `on_failure`.
                undone=is_first_run and not self.asked,
            )

    def find(self, name: str, was: str | None = None) -> Stored | None:
        """A step's outcome, if it has one."""
        found = self.find_kept(name, was)
        if found is not None:
            return found
        try:
            return self.store.find_step(name)
        except (*NO_LONGER_HELD, StoreError) as error:
            raise self.lose(error) from error

    def begin_step(self) -> int:
        """Note that this thread executes a step, unless the run is ending. Returns the thread's id."""
        me = get_ident()
        with self.parking:
            # In this order: the thread that ends the run sets `stopped` first, and then waits for the busy threads.
            self.busy.add(me)
            if self.stopped:
                self.busy.discard(me)
                raise Stop
        return me

    def find_kept(self, name: str, was: str | None = None) -> Stored | None:
        """A step's outcome, if it had one when the run began."""
        kept = self.kept()
        for each in (name, was):
            if each is not None and each in kept:
                self.asked.add(each)
                return Stored(kept[each])
        if self.replaying:
            # Other branches of an async function go on, since they may register more.
            raise self.stop() if self.loop is None else Stop
        return None

    def is_new(self) -> bool:
        """Whether the task certainly had no outcomes when the run began. This does not read the store."""
        if self._kept is None:
            # The cache of a new task says that no step has an outcome.
            cache = self.claim.notes.cache
            if cache is not None and not cache.steps and not self.claim.notes.ending:
                self._kept = {}
        return self._kept is not None and not self._kept

    def kept(self) -> dict[str, str | None]:
        """The outcomes that were stored when the run began."""
        if self._kept is None and not self.is_new():
            self._kept, self._unreached = self.store.kept_steps()
        assert self._kept is not None
        return self._kept

    def place(self, name: str, was: str | None = None) -> int | None:
        """The position of a step in the order in which outcomes were stored, if it had one when the run began."""
        if self._places is None:
            self._places = {kept: place for place, kept in enumerate(self.kept())}
        return self._places.get(name, self._places.get(was or name))

    def keep(self, name: str, value: Any) -> Stored:
        """Store a step's outcome, a JSON value."""
        text = encode(value, f"the result of step {name!r} of task {self.task_id}")
        logged = ""
        while True:
            try:
                return self.store.keep_step(name, text)
            except NO_LONGER_HELD as error:
                raise self.lose(error) from error
            except StoreError as error:
                # The step has had its effect. A locked store or a full disk is no reason to repeat that.
                if str(error) != logged:
                    logged = str(error)
                    logger.warning(
                        "%s: the result of step %r of task %s cannot be stored yet: %s",
                        *self._named(name),
                        error,
                    )
                time.sleep(_KEEP_PAUSE)

    def is_failure(self, error: BaseException) -> bool:
        """Whether this exception is a failure of the function, unlike `Stop`, and Ctrl-C on the main thread."""
        if os.getpid() != self.process or isinstance(error, Stop | WorkflowSuspended):
            return False
        return not isinstance(error, KeyboardInterrupt) or current_thread() is not main_thread()

    def step_failed(
        self, step: Step | None, name: str, error: BaseException, since: str = ""
    ) -> BaseException:
        """The exception for a step that has failed: `StepFailed` after its last attempt, else `Stop`.

        Attempts before `since` do not count.
        """
        if self.engine.database.was_unavailable(error):
            return self.lose(error)
        attempts = ATTEMPTS if step is None else step.attempts
        made = 1 + self.store.failed_attempts(name, since)
        if (
            isinstance(error, GiveUp | NotStorable)
            or self._misused
            or (made >= attempts and not isinstance(error, RetryAfter))
        ):
            failure = {"type": type(error).__name__, "message": describe(error)["message"], "attempts": made}
            if self.claim.notes.ending:
                # A requeue repeats these, and no others.
                failure["undoes"] = True
            self.keep(name, {"dura.failed": failure})
            logger.warning(
                "%s: step %r of task %s failed for good: %s",
                *self._named(name),
                failure["message"],
                exc_info=_trace(error),
            )
            return StepFailed(name, failure["type"], failure["message"])  # type: ignore[arg-type]
        delay = retry_delay(error, made)
        if isinstance(error, RetryAfter):
            logger.info(
                "%s: step %r of task %s is tried again in %.3g s: %s", *self._named(name), delay, error
            )
        else:
            logger.warning(
                "%s: step %r of task %s failed, attempt %d of %d; the next one is in %.0f s: %s",
                *(*self._named(name), made, attempts, delay, in_one_line(error)),
            )
        return self.stop(self._failure(error, step=name, delay=delay))

    def _named(self, step: str) -> tuple[str, str, str]:
        return self.claim.task.name, step, self.task_id

    # --- the end of the run -------------------------------------------------------------------------------------------

    def stop(self, settlement: Settlement | None = None) -> Stop:
        """End the run. Returns the exception that ends the function."""
        if not self.stopped:
            self.stopped, self.settlement = True, settlement
        return Stop()

    def lose(self, error: BaseException) -> Stop:
        """Stop because the claim has ended, the task is to be cancelled, or the store cannot be used."""
        if not self.stopped:
            logger.info("%s: task %s stopped: %s", self.claim.task.name, self.task_id, error)
            if self.engine.database.was_unavailable(error):
                return self.stop(Settlement.of(self.claim.task, interrupted=True))
            if isinstance(error, StoreError):
                return self.stop(self._failure(RetryAfter(_STORE_PAUSE, str(error)), delay=_STORE_PAUSE))
            if isinstance(error, TaskCancelledError) and not self.claim.notes.ending:
                # If its steps have to be undone, the store makes the run due again instead of failing it.
                return self.stop(self._failure(error))
            self.claim.ended = True
        return self.stop()

    def leave_to_others(self, why: Exception) -> Stop:
        """Leave the run to workers with a version of the code that the stored values fit."""
        if not self.stopped:
            self.stop()
            self.wait_for_steps()
            task = self.claim.task
            delay = self.engine.defer_run(run_id=task.run_id, claim_token=task.claim_token, unfit=str(why))
            logger.warning(
                "%s: task %s is left to other workers for %.1f s: %s", task.name, task.task_id, delay, why
            )
            self.claim.ended = True
        return self.stop()

    def load(self, codec: Codec, stored: Stored) -> Any:
        """The value of an outcome."""
        try:
            return codec.load(decode(stored.value))
        except Unfit as error:
            raise self.leave_to_others(error) from error

    def failed(self, error: BaseException, attempts: int) -> None:
        """Settle a run whose function has raised an exception outside of its steps."""
        error = _decisive(error)
        if self.engine.database.was_unavailable(error):
            self.lose(error)
            return
        if isinstance(error, _FINAL) or self._misused:
            self.fail_for_good(error)
            return
        if isinstance(error, Unfit):
            # An answer, an event or the result of another task.
            self.leave_to_others(error)
            return
        made = 1 + self.store.failed_attempts(None)
        if made >= attempts and not isinstance(error, RetryAfter):
            self.fail_for_good(error)
            return
        delay = retry_delay(error, made)
        logger.warning(
            "%s: task %s failed, attempt %d of %d; the next one is in %.0f s: %s",
            *(self.claim.task.name, self.task_id, made, attempts, delay, in_one_line(error)),
        )
        self.stop(self._failure(error, delay=delay))

    def fail_for_good(self, error: BaseException, *, undone: bool | None = None) -> Stop:
        """Stop, and let the task fail once its steps are undone. `undone`: whether nothing is left to undo; by default, the run knows."""
        if undone is None:
            undone = not self.undos and self.missed() is None
        logger.warning(
            "%s: task %s failed for good: %s",
            *(self.claim.task.name, self.task_id, describe(error)["message"]),
            exc_info=_trace(error),
        )
        return self.stop(self._failure(error, retryable=False, final=True, undone=undone))

    def missed(self) -> str | None:
        """The step that finished last, if the function has not reached it in this run. Then some undo steps may not be registered."""
        undoing = {undo.step for undo in self.undos}
        last = next((step for step in reversed(self._kept or {}) if step not in undoing), None)
        return None if last in self.asked or last in self._unreached else last

    def _failure(
        self,
        error: BaseException,
        *,
        step: str | None = None,
        delay: float | None = None,
        retryable: bool = True,
        final: bool = False,
        undone: bool = False,
    ) -> Settlement:
        reason: dict[str, Any] = dict(describe(error))
        if isinstance(error, StepFailed):
            # The error inside the step says more than `StepFailed`.
            reason |= {"type": error.kind, "message": error.message}
            step = error.step
        if step is not None:
            reason["step"] = step
        if isinstance(error, RetryAfter):
            reason["retry_after"] = error.seconds
        if final:
            reason["final"] = True
        text = encode(reason, f"the failure reason of task {self.task_id}")
        return Settlement.of(self.claim.task, reason=text, retryable=retryable, delay=delay, undone=undone)

    def wait_for_steps(self) -> None:
        """Wait for steps on other threads, so that none is repeated."""
        while self.busy - {get_ident()}:
            time.sleep(_POLL_SECONDS)

    def note_unreached(self) -> None:
        """Note the finished steps that the function did not call, for the monitor."""
        if self._kept is None or self.replaying:
            return
        unreached = sorted(set(self._kept) - self.asked)
        if unreached != self._unreached:
            with suppress(StoreError):  # The run must not fail because of it.
                self.store.note_unreached(unreached)
                self._unreached = unreached

    # --- waiting ------------------------------------------------------------------------------------------------------

    def wait(self, name: str, event: str, timeout: float | None, **how: Any) -> Stored:
        """A waiting step's outcome. If it has none, park the run. `how`: further fields of `Wait`."""
        return self.wait_for_all([self.wanted(name, event, timeout, **how)])[0]

    def wait_for_all(self, waits: Sequence[Wait]) -> list[Stored]:
        """The outcomes of steps that wait together. If one has none, park the run."""
        found = {each.step: self.find_kept(each.step) for each in waits}
        wanted = [each for each in waits if found[each.step] is None]
        if wanted:
            outcomes = self._wait_or_park(wanted)
            found |= {each.step: outcome for each, outcome in zip(wanted, outcomes, strict=True)}
        return [outcome for each in waits if (outcome := found[each.step]) is not None]

    def _wait_or_park(self, wanted: Sequence[Wait]) -> Sequence[Stored | None]:
        with self.parking:
            self.wait_for_steps()
            if self.stopped:
                raise Stop  # One of them has failed, and must be tried again before the wait is over.
            self.note_unreached()
            try:
                outcomes = self.store.wait_for_any(wanted)
            except (*NO_LONGER_HELD, StoreError) as error:
                raise self.lose(error) from error
            if outcomes is None:
                raise self.stop()
        return outcomes

    def wanted(self, name: str, event: str, timeout: float | None, **how: Any) -> Wait:
        """What the store needs to know about a step that waits."""
        task = self.claim.task
        return Wait(
            run_id=task.run_id, token=task.claim_token, task_id=task.task_id, step=name, event=event,
            timeout_seconds=timeout, lease_seconds=self.claim.notes.lease_seconds, **how,
        )  # fmt: skip


def _trace(error: BaseException) -> Any:
    """The traceback to log, if it is useful: `GiveUp` is a decision, and a failed step was logged before."""
    return None if isinstance(error, GiveUp | StepFailed) else users_part(error)


_FINAL: Final = (GiveUp, StepFailed, TaskFailed, InvalidValue)
"""Exceptions that end a task without another attempt. `InvalidValue` means that the function calls dura with wrong arguments."""


def _decisive(error: BaseException) -> BaseException:
    """The exception that decides about the task, of those that a TaskGroup has raised together."""
    while isinstance(error, BaseExceptionGroup):
        final, _ = error.split(_FINAL)
        error = (final or error).exceptions[0]
    return error


def in_one_line(error: BaseException) -> str:
    """An exception for the log of an attempt that is followed by others. The last one is logged with its traceback."""
    return f"{type(error).__name__}: {describe(error)['message']}".partition("\n")[0][:500]
