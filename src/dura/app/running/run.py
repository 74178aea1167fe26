"""One run of a task's function: its phase, the calls that it may make, and its outcome.

The function starts from the top after each wait and each failure. Steps that have an outcome return it, so that the function gets back to
where it was. When the run has ended, `Stop` ends the function; `except Exception` does not catch it.

    working ──▶ ended            replaying ──▶ undoing ──▶ ended
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from threading import current_thread, get_ident, main_thread
from typing import Any, Final, Literal, NoReturn, Protocol, TypeVar

from dura.app.definition import Definition
from dura.app.replay.placeholders import UnfitValues
from dura.app.replay.spawns import Spawn, Spawns
from dura.app.replay.state import Memory
from dura.app.root_cause import root_cause
from dura.app.running.reasons import failure, in_one_line
from dura.app.running.store import RunStore
from dura.app.skipping import SKIPPED, Placeholder, Skipping
from dura.app.step_threads import StepThreads
from dura.app.steps import Undo, called_twice, watching_calls
from dura.checks import check_wait_name
from dura.clock import seconds_between
from dura.errors import (
    DeadlineExceeded,
    GiveUp,
    InvalidRunState,
    StoreError,
    TaskCancelledError,
    TransactionError,
    Unfit,
    WorkflowSuspended,
)
from dura.log import logger_of
from dura.states import OutcomeKind
from dura.store.core.settlement import Settlement
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.outcomes import Stored
from dura.store.lifecycle.transitions import NO_LONGER_HELD
from dura.store.operations.events import Look, Wait
from dura.store.operations.history import Entry, note_owed, note_unreached_waits
from dura.store.operations.insisting import may_last
from dura.workers.executor import describe

R = TypeVar("R")

logger = logger_of("dura.app")


_STORE_PAUSE: Final = 1.0
"""Seconds before a run goes on that has ended because the store could not be used."""


class Stop(BaseException):
    """Ends the function of a task whose run has ended. Do not catch it."""


Phase = Literal["working", "replaying", "undoing", "ended"]
"""While replaying, the function only repeats what it has done, to register its undo steps. While undoing, only those run."""


class Loop(Protocol):
    """What tasks and handles need of the run of an async function."""

    async def spawn(self, name: str, request: Callable[[], Spawn]) -> Spawn:
        """Spawn a task."""

    async def wait(self, what: str, wanted: Wait, *, again: bool = False) -> Stored:
        """Return the outcome of a wait."""


current_run: Final[ContextVar[TaskRun | None]] = ContextVar("dura_run", default=None)
"""The run whose function is executing, so that `task.spawn()` and `handle.result()` know that they belong to it."""


class TaskRun:
    """The run of a task's function. Only its own methods change its phase."""

    def __init__(self, definition: Definition, store: RunStore) -> None:
        self.definition, self.store = definition, store
        self.engine, self.claim, self.task_id = store.engine, store.claim, store.task_id
        self.memory = Memory(store.history())
        self.spawns = Spawns(store, self.memory)
        """Those between the steps."""
        self.loop: Loop | None = None
        """Of an async function."""
        self.timed_out: set[str] = set()
        """The steps that have waited in vain for the end of another task."""
        self.key_names: dict[str, str] = {}
        """The names from which the keys of steps were made."""
        self.threads = StepThreads()
        self.committing: set[str] = set()
        """The steps that store their outcomes in transactions of their own, from just before they do."""
        self.misused = False
        """Whether the function has used its context in a way that is not allowed, which another attempt would only repeat."""
        self.context: Any = None
        """What its function and its hooks are given. Only a run with hooks keeps it, since it refers to the run."""
        self.locals: dict[Any, Any] = {}
        self.error: BaseException | None = None
        """Why the task fails, for its hooks; and whether they were told of its end."""
        self.is_reported = False
        self.skipping: Skipping | None = None
        self.unfit_values: UnfitValues | None = None
        self._phase: Phase = "working"
        if self.claim.notes.ending:
            self._phase = "replaying"
            self.skipping = Skipping(self.memory, json.loads(self.claim.notes.ending).get("may_run", []))
            self.unfit_values = UnfitValues(self.needs_unfit)
        self._settlement: Settlement | None = None
        self._unfit: Exception | None = None
        self._hung = self._has_unseen = False
        self._process = os.getpid()
        self._watcher = watching_calls.get()

    @property
    def stopped(self) -> bool:
        """Whether nothing more can be done in this run."""
        return self._phase == "ended"

    @property
    def replaying(self) -> bool:
        """Whether the function only runs to register its undo steps."""
        return self._phase == "replaying"

    # --- calls --------------------------------------------------------------------------------------------------------

    def asked_in_step(self, name: str, what: str) -> InvalidRunState:
        """The error for a call inside a step."""
        self.misused = True
        return InvalidRunState(
            f"{what} {name!r} was called inside another step, whose result already includes it. Call the function directly there, "
            "or make it a separate step before."
        )

    def allow(self, name: str, what: str, arguments: object = None) -> None:
        """Check that the function may make a call now."""
        phase = self._phase
        if phase == "ended":
            raise Stop
        if get_ident() in self.threads.busy:
            raise self.asked_in_step(name, what)
        if phase == "undoing" and name not in self.memory.undos:
            raise Stop  # On a thread that the function has left behind.
        if self.engine.database.in_transaction():
            self.misused = True
            raise TransactionError(
                f"{what} {name!r} was called inside a transaction, whose rollback would undo it. Call it after the block, or "
                "use ctx.transaction(...) and tx.spawn(...)."
            )
        if self.claim.notes.deadline_at and phase == "working":
            self.check_deadline()
        if self._watcher is not None:
            self._watcher(name, arguments)

    def begin(
        self,
        name: str,
        what: str = "step",
        was: str | None = None,
        arguments: object = None,
        *,
        again: bool = False,
    ) -> str:
        """Check and note the call of a step; `again` allows repeated calls. Returns the name that its outcome has."""
        self.allow(name, what, arguments)
        memory = self.memory
        if name in memory.asked and not again:
            self.misused = True
            raise called_twice(what, name, self.task_id)
        memory.asked.add(name)
        if was is not None or memory.history.later_names:
            memory.asked.add(name := memory.stored_name(name, was))
        return name

    def register(self, undo: Undo) -> None:
        """Register an undo step."""
        self.begin(undo.step, arguments=undo)
        if self.skipping is None or self.skipping.is_owed(undo):
            self.memory.undos[undo.step] = undo
        if self.has_all_undos():
            raise Stop

    def returns_cancelled(self) -> bool:
        """Note that a step has finished although its call was cancelled. Returns whether the function gets the result all the same.

        It does at the end of the replay of a failed task, so that it can register the step's undo step.
        """
        self._has_unseen = True
        reason = json.loads(self.claim.notes.ending)["reason"] if self.replaying else None
        return bool(reason and reason.get("unseen")) and self.memory.has_reached_all()

    def has_all_undos(self) -> bool:
        """Whether the function has registered all that it had when it hung. If it went on, it would hang again."""
        owed = self.memory.history.owed
        return (
            self.replaying
            and owed is not None
            and owed.hung
            and self.memory.knows_owed()
            and not self.memory.unregistered()
        )

    def recorded(self, name: str) -> Stored | None:
        """The outcome that an earlier run has stored for a call; None if it has to be made now."""
        found = self.memory.history.outcomes.get(name)
        if found is not None and found.kind != OutcomeKind.CANCELLED:
            if self.skipping is not None:
                self.skipping.reached_outcome()
            return found
        if self.spawns.undecided:
            self.decide(self.spawns)
        return None if self.skipping is None or self.may_run(name) else self.skip(name)

    def may_run(self, name: str) -> bool:
        """Whether a call without an outcome may be made."""
        if self.skipping is None or not self.replaying:
            return True
        return name in self.skipping.may_run

    def skip(self, name: str) -> Stored:
        """Skip a call that may not be made, or end the function there."""
        if self.skipping is None or not self.skipping.skips(name):
            raise Stop
        return SKIPPED

    def placeholder(self, name: str) -> Any:
        """What a skipped call returns."""
        return Placeholder(partial(self.needs, name))

    def needs(self, name: str) -> NoReturn:
        """End the function or the undo step that uses the result of a skipped call."""
        if self.skipping is None:
            raise Stop
        self.skipping.needs = self.skipping.needs or name
        raise (
            Stop
            if self.replaying
            else GiveUp(f"it needs the result of {name!r}, which this task has never run")
        )

    def needs_unfit(self, error: Unfit) -> NoReturn:
        """End the function or the undo step that uses a value which does not fit."""
        raise Stop if self.replaying else self.leave_to_others(error)

    def decide(self, spawns: Spawns, *, everything: bool = True) -> None:
        """See `Spawns.decide`."""
        may_spawn = bool(spawns.scope) or not self.replaying
        self.matching(spawns, partial(spawns.decide, everything=everything, spawns=may_spawn))

    def matching(self, spawns: Spawns, call: Callable[[], R]) -> R:
        """Call a method of `Spawns`, and stop if the spawns do not fit the earlier ones."""
        try:
            return self.holding(call)
        except Unfit as error:
            if spawns.scope or not self.definition.takes_context:
                # Each worker that tried it would repeat the effects of the code before.
                raise GiveUp(str(error)) from None
            raise self.leave_to_others(error) from error

    # --- the store ----------------------------------------------------------------------------------------------------

    def holding(self, call: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
        """Use the store. The run ends if it has lost its claim, or the store cannot be used."""
        try:
            return call(*args, **kwargs)
        except (*NO_LONGER_HELD, StoreError) as error:
            raise self.lose(error) from error

    def insisting(self, step: str, write: Callable[..., R], /, *args: Any) -> R:
        """`holding` for `RunStore.insisting`."""
        return self.holding(lambda: self.store.insisting(step, partial(write, *args)))

    def keep(self, step: str, outcome: Stored, was: str | None) -> Stored:
        """Store one outcome. Returns what is stored."""
        if outcome.kind is was is None and outcome.value is not None:
            try:
                if self.store.keep_value(step, outcome.value):
                    self.memory.finished[step] = None
                    return outcome
            except (*NO_LONGER_HELD, StoreError):
                pass  # `keep_all` meets it again, and deals with it.
        return self.keep_all([Entry(step, outcome, was)])[step]

    def keep_all(self, entries: Sequence[Entry]) -> dict[str, Stored]:
        """Store outcomes, in this order."""
        stored = self.holding(self.store.keep_all, entries)
        for step, outcome in stored.items():
            self.memory.finished[step] = outcome.kind
        return stored

    def note_unreached(self) -> None:
        """Note the finished steps that the function did not call, for the monitor."""
        history = self.memory.history
        if history.outcomes and not self.claim.notes.ending:
            unreached = self.memory.unreached()
            if unreached != list(history.unreached):
                with suppress(StoreError):  # The run must not fail because of it.
                    self.store.note_unreached(unreached)

    def wanted(self, name: str, event: str, timeout: float | None, **how: Any) -> Wait:
        """What the store needs to know about a step that waits. `how`: further fields of `Wait`."""
        task = self.claim.task
        check_wait_name(name, has_rate=self.definition.rate is not None)
        return Wait(
            run_id=task.run_id, token=task.claim_token, task_id=task.task_id, step=name, event=event,
            timeout_seconds=timeout, lease_seconds=self.claim.notes.lease_seconds, **how,
        )  # fmt: skip

    def look(self, waits: Sequence[Wait], **how: Any) -> Look:
        """Find out which waits have ended. If the run is parked instead, it stops. `how`: see `RunStore.look`."""
        if self.stopped:
            raise Stop  # A step on another thread has failed, and must be tried again first.
        found = self.holding(self.store.look, waits, self._note_parked, **how)
        if found.parked:
            self.note_unreached()
            raise self.stop()
        for step, outcome in found.outcomes.items():
            self.memory.finished[step] = outcome.kind
        return found

    def note_owed(self) -> None:
        """Store the undo steps of a run that ends without being parked."""
        if (self.memory.undos or self._hung) and not self.claim.notes.ending:
            with suppress(*NO_LONGER_HELD, StoreError):  # Then it is as after a crash.
                self.store.note_owed(self.memory.owed(hung=self._hung))

    def _note_parked(self, tx: Transaction) -> None:
        memory = self.memory
        if self.definition.takes_context and not self.claim.notes.ending:
            note_owed(tx, self.task_id, memory.owed())
        waits = memory.history.waits.items()
        note_unreached_waits(
            tx, self.task_id, {step: not was for step, was in waits if was == (step in memory.asked)}
        )

    def wait_for_all(self, waits: Sequence[Wait]) -> list[Stored]:
        """The outcomes of steps that wait together. If one has none, park the run."""
        found = {each.step: outcome for each in waits if (outcome := self.recorded(each.step)) is not None}
        if wanted := [each for each in waits if each.step not in found]:
            found |= self.threads.alone(self.look, wanted).outcomes
        return [found[each.step] for each in waits]

    def wait(self, name: str, event: str, timeout: float | None, **how: Any) -> Stored:
        """A waiting step's outcome. If it has none, park the run. `how`: further fields of `Wait`."""
        return (
            self.recorded(name)
            or self.threads.alone(self.look, [self.wanted(name, event, timeout, **how)]).outcomes[name]
        )

    # --- the end of the run -------------------------------------------------------------------------------------------

    def is_failure(self, error: BaseException) -> bool:
        """Whether this exception is a failure of the function, unlike `Stop`, and Ctrl-C on the main thread."""
        if os.getpid() != self._process or isinstance(error, Stop | WorkflowSuspended):
            return False
        return not isinstance(error, KeyboardInterrupt) or current_thread() is not main_thread()

    def is_draining(self) -> bool:
        """Whether the run has to be handed back before its next step."""
        pool = self.claim.pool
        return pool is not None and self.definition.takes_context and pool.is_stopping()

    def begin_undoing(self) -> list[Undo]:
        """End the replay. Returns the undo steps, the latest first."""
        if self.stopped:
            raise Stop
        self._phase, self.misused = "undoing", False
        self.memory.asked.difference_update(self.memory.undos)
        return list(reversed(self.memory.undos.values()))

    def stop(self, settlement: Settlement | None = None) -> Stop:
        """End the run. Returns the exception that ends the function."""
        if not self.stopped:
            self._phase, self._settlement = "ended", settlement
        return Stop()

    def pause(self, until: str | None = None, failed: Settlement | None = None) -> Stop:
        """Stop, and resume at a time or as soon as possible. `failed`: a failure that people should see as an attempt."""
        delay = None if until is None else seconds_between(self.engine.database.now(), until)
        if failed is not None:
            return self.stop(failed._replace(delay=delay or 0.0))
        return self.stop(Settlement.of(self.claim.task, interrupted=True, delay=delay))

    def restart(self, params: str | None, limit_key: str | None) -> NoReturn:
        """Stop, and begin the task anew."""
        if self.stopped:
            raise Stop
        self.decide(self.spawns)
        self.holding(self.store.restart, params, limit_key)
        raise self.stop()

    def lose(self, error: BaseException) -> Stop:
        """Stop because the claim has ended, the task is to be cancelled, or the store cannot be used."""
        if not self.stopped:
            task = self.claim.task
            logger.info("%s: task %s stopped: %s", task.name, self.task_id, error)
            if self.store.is_outage(error):
                return self.pause()
            if may_last(error) and not self.claim.notes.ending:
                with suppress(StoreError):
                    return self.fail_attempt(error, self.definition.attempts)
            if isinstance(error, StoreError):
                return self.stop(failure(task, error, {"retry_after": _STORE_PAUSE}, delay=_STORE_PAUSE))
            if isinstance(error, TaskCancelledError) and not self.claim.notes.ending:
                return self.pause()  # The next run undoes its steps.
            self.claim.ended = True
        return self.stop()

    def leave_to_others(self, why: Exception) -> Stop:
        """Leave the run to workers with a version of the code that the stored values fit."""
        if not self.stopped:
            self._unfit = why
        return self.stop()

    def check_deadline(self) -> None:
        """End the run if the task's deadline has passed."""
        if self.engine.database.now() >= self.claim.notes.deadline_at:
            task = self.claim.task
            has_begun = task.attempt > 1 or task.reclaims or not self.memory.is_empty()
            # The function has not come to all that it registers with `on_failure`.
            raise self.fail_for_good(self._late(), undone=not has_begun)

    def expire(self, *, in_step: bool) -> None:
        """End a run that is still busy at its deadline, whatever else was to become of it."""
        self._hung = not in_step
        self._phase, self._unfit, self._settlement = (
            "ended",
            None,
            self._final(self._late(), undone=False),
        )

    def _late(self) -> DeadlineExceeded:
        return DeadlineExceeded(f"the task did not end by its deadline, {self.claim.notes.deadline_at}")

    def fail_attempt(self, error: BaseException, attempts: int) -> Stop:
        """Stop, and use up an attempt of the code between the steps."""
        task = self.claim.task
        if (made := 1 + self.store.failed_attempts()) >= attempts:
            return self.fail_for_good(error)
        delay = self.store.retry_delay(made, default=self.definition.retry)
        logger.warning(
            "%s: task %s failed, attempt %d of %d; the next one is in %.0f s: %s",
            *(task.name, task.task_id, made, attempts, delay, in_one_line(error)),
        )
        return self.stop(failure(task, error, {}, delay=delay))

    def fail_for_good(self, error: BaseException, *, undone: bool | None = None) -> Stop:
        """Stop, and let the task fail once its steps are undone. `undone`: whether nothing is left to undo; by default, the run knows."""
        if undone is None:
            undone = not (self.memory.undos or self.memory.unregistered() or self.memory.missed())
        return self.stop(self._final(error, undone=undone))

    def _final(self, error: BaseException, *, undone: bool) -> Settlement:
        task, self.error = self.claim.task, error
        message = describe(error)["message"] or type(error).__name__
        logger.error(
            "%s: task %s failed for good: %s", task.name, self.task_id, message, exc_info=root_cause(error)
        )
        facts = {"final": True} | ({"unseen": True} if self._has_unseen else {})
        return failure(task, error, facts, retryable=False, undone=undone and not self._has_unseen)

    def will_undo(self) -> bool:
        """Whether the task has failed for good, and its next run undoes its steps."""
        return self._settlement is not None and not (self._settlement.retryable or self._settlement.undone)

    def outcome(self) -> Settlement | None:
        """What becomes of a run that has stopped, once its steps have ended; None if its claim has ended."""
        self.threads.wait()
        task = self.claim.task
        if self.claim.ended:
            return None
        if self._unfit is None:
            self.note_owed()  # A function that a value has stopped has not come to all its undo steps.
            return self._settlement
        delay = self.engine.defer_run(
            run_id=task.run_id, claim_token=task.claim_token, unfit=str(self._unfit)
        )
        logger.warning(
            "%s: task %s is left to other workers for %.1f s: %s", task.name, task.task_id, delay, self._unfit
        )
        self.claim.ended = True
        return None
