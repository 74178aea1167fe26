"""One run of a task's function: it carries out what its `Replay` decides, and ends the run."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from threading import Thread, current_thread, get_ident, main_thread
from typing import Any, Final, NoReturn, Protocol, TypeVar
from weakref import ref

from dura.app.declaring.definition import Definition
from dura.app.declaring.steps import Undo
from dura.app.replay.exits import Exit, Exits
from dura.app.replay.matching import plain
from dura.app.replay.placeholders import Placeholder, UnfitValues
from dura.app.replay.spawns import Spawn, Spawns
from dura.app.replay.state import COLLECTING_UNDOS, ENDED, RUN, SKIP, SKIPPED, WORKING, Replay, Stop
from dura.app.replay.withheld import GUESSES, Missing
from dura.app.running.discrepancies import FormerNames
from dura.app.running.failure_path import FailurePath
from dura.app.running.patching import keep_answer
from dura.app.running.policy import Policy
from dura.app.running.reasons import failure, failure_of, in_one_line, root_cause
from dura.app.running.store import RunStore
from dura.app.running.variables import current_attempt, handled_by_caller, scope_in_context
from dura.checks import check_wait_name
from dura.clock import seconds_between, system_clock
from dura.current import ClaimEnd, CurrentClaim
from dura.engine import DurableEngine
from dura.errors import (
    DeadlineExceeded,
    EngineError,
    GiveUp,
    InvalidRunState,
    InvalidValue,
    StepFailed,
    StoreError,
    TaskCancelledError,
    TransactionError,
    Unfit,
    WorkflowSuspended,
)
from dura.locks import Lock
from dura.log import logger_of
from dura.records import FullTaskInfo
from dura.records.outcomes import Stored
from dura.reserved import WaitKind
from dura.states import State
from dura.store.core.connection import Connection
from dura.store.core.settlement import Settlement
from dura.store.lifecycle import failure_reasons, held_slots
from dura.store.lifecycle.limits import is_place_wanted
from dura.store.lifecycle.spawn import NewTask
from dura.store.operations.children import BATCH
from dura.store.operations.deadlines import message_for
from dura.store.operations.events import Look, Wait
from dura.store.operations.insisting import may_last
from dura.store.operations.stays import has_happened, may_stay
from dura.workers import django_connections
from dura.workers.exception_chain import chain_of
from dura.workers.executor import message_of, settle

R = TypeVar("R")

logger = logger_of("dura.app")

_STORE_PAUSE: Final = 1.0
"""Seconds before a run goes on that has ended because the store could not be used."""

_POLL_SECONDS: Final = 0.005

_LONG_HISTORY: Final = 50
"""From so many outcomes on, a replay costs more than the additional write of a stay."""

_DEADLINE_MARGIN: Final = 1.0
"""A run that stays is parked so many seconds before its task's deadline. At the deadline, its pool would take it for one that hangs."""


class Loop(Protocol):
    """What others need of the run of an async function."""

    async def spawn(self, name: str, request: Callable[[], Spawn]) -> Spawn:
        """Spawn a task."""

    async def wait(self, what: str, wanted: Wait, *, again: bool = False) -> Stored:
        """Return the outcome of a wait."""

    def give_up(self) -> None:
        """Note that a branch has met `Stop`."""

    def expire(self) -> None:
        """End the run at the task's deadline. Any thread may call this."""


class Executing(Protocol):
    """A call of a step's function."""

    run: TaskRun
    has_returned: bool
    is_abandoned: bool

    @property
    def spawns(self) -> Spawns:
        """The spawns inside it."""

    def abandon(self, *, keeps_result: bool) -> bool:
        """Stop waiting for it. Returns False if it has returned meanwhile."""


watching_failures: Final[ContextVar[Callable[[str, str | None, BaseException], None] | None]] = ContextVar(
    "dura_watching_failures", default=None
)
"""Is told the task's id, the step (None: between the steps) and the exception of each failed attempt. `dura.testing` sets it."""


class TaskRun:
    """The run of a task's function. It reads the task's history when it is made."""

    __slots__ = (
        "__weakref__", "_failure_path", "_failure_watcher", "_has_unseen", "_hung", "_process", "_settlement", "_spawns", "_unfit", "claim",
        "committing", "context", "definition", "engine", "error", "exits", "former_names", "guess", "has_causes", "holds_schedule", "is_left", "is_released", "is_reported",
        "locals", "loop", "may_expire", "misused", "offers", "policy", "replay", "store", "task_id", "threads", "unfit_values", "unwinding",
    )  # fmt: skip

    def __init__(self, definition: Definition, engine: DurableEngine, claim: CurrentClaim) -> None:
        self.definition, self.engine, self.claim = definition, engine, claim
        self.policy: Policy | None = claim.policy
        open_store = RunStore if self.policy is None else self.policy.open_store
        self.store: RunStore = open_store(engine, claim, ref(self))
        self.replay: Replay = self.store.replay
        self.task_id: str = self.store.task_id
        self._spawns: list[Spawns] = []
        """Any thread may append a `Spawns` on demand. If two threads do so at once, both use the first item, so no lock is needed."""
        self.loop: Loop | None = None
        """This is the event loop's side of the run, or None if the function is not async."""
        self.threads = StepThreads()
        self.exits: Exits | None = None
        """The blocks of `on_exit`, once the function has entered one."""
        self.offers: Any = None
        """The messages that were set aside and are on offer, once the function has received."""
        self.former_names: FormerNames | None = None
        """Those of its steps, once one has `was`."""
        self.committing: set[str] = set()
        """The steps that store their outcomes in transactions of their own, from just before they do."""
        self.misused = False
        """Whether the function has used its context in a way that is not allowed, which another attempt would only repeat."""
        self.is_left = False
        """Whether the function has returned or restarted its task, so that it is not replayed."""
        self.is_released = False
        """Whether the function and the hooks around it have ended."""
        self.may_expire = False
        """Whether its deadline ends it, whatever it is doing."""
        self.holds_schedule = False
        """Whether its deadline has ended it, and its schedule waits for the function (see `held_slots`)."""
        self.unwinding: dict[str, BaseException] = {}
        """The steps that this run has begun while the function was handling an exception."""
        self._failure_path: list[FailurePath] = []
        self.context: Any = None
        """What its function and its hooks are given. Only a run with hooks keeps it, since it refers to the run."""
        self.locals: dict[Any, Any] = {}
        self.error: BaseException | None = None
        """Why the task fails, for its hooks; and whether they were told of its end."""
        self.is_reported = False
        self.unfit_values = None if self.replay.ending is None else UnfitValues(self.needs_unfit)
        self.has_causes = False
        """Whether the function may have been given an exception that was rebuilt from the store."""
        self.guess = 0
        """The index in `GUESSES` of what stands for the unstored parts of such exceptions while the task is undone."""
        self._settlement: Settlement | None = None
        self._unfit: Exception | None = None
        self._hung = self._has_unseen = False
        self._process = os.getpid()
        self._failure_watcher = watching_failures.get()

    @property
    def spawns(self) -> Spawns:
        """The spawns between the steps."""
        if not self._spawns:
            self._spawns.append(Spawns(self.replay, "", None if self.definition.takes_context else real_time))
        return self._spawns[0]

    @property
    def failure_path(self) -> FailurePath:
        """The calls that depend on whether the attempt fails. Any thread may make the object on demand, as with `spawns`."""
        if not self._failure_path:
            self._failure_path.append(FailurePath(self.store, real_time))
        return self._failure_path[0]

    @property
    def stopped(self) -> bool:
        """Whether nothing more can be done in this run."""
        return self.replay.phase is ENDED

    @property
    def collects_undos(self) -> bool:
        """Whether the function only runs to register its undo steps."""
        return self.replay.phase is COLLECTING_UNDOS

    # --- calls --------------------------------------------------------------------------------------------------------

    def executing(self) -> Executing | None:
        """The step of this run that the calling code belongs to."""
        attempt: Executing | None = current_attempt.get()
        return attempt if attempt is not None and attempt.run is self else None

    def is_outlived(self) -> bool:
        """Whether the calling code is a thread or an asyncio task that goes on after this run, and after the function that started it.

        Such code has inherited the run's context variables, and may serve other tasks by now, so its calls are ordinary ones. Code that a
        replay will start again stays fenced, and so does an abandoned step.
        """
        if not (self.is_left or self.replay.phase is ENDED):
            return False
        if (step := self.executing()) is not None:
            return step.has_returned and not step.is_abandoned
        has_failed = self._settlement is not None and not (self._settlement.interrupted or self._hung)
        return self.is_released and (self.is_left or (has_failed and not self.definition.takes_context))

    def asked_in_step(self, name: str, what: str) -> InvalidRunState:
        """The error for a call inside a step."""
        self.misused = True
        return InvalidRunState(
            f"{what} {name!r} was called inside another step, whose result already includes it. Call the function directly there, "
            "or make it a separate step before."
        )

    def allow(self, name: str, what: str, arguments: object = None) -> None:
        """Check that the function may make a call now."""
        phase = self.replay.phase
        if phase is ENDED:
            raise Stop
        if get_ident() in self.threads.busy:
            raise self.asked_in_step(name, what)
        if phase is not WORKING and not self.replay.allows(name):
            raise Stop
        if self.engine.database.in_transaction():
            self.misused = True
            raise TransactionError(
                f"{what} {name!r} was called inside a transaction, whose rollback would undo it. Call it after the block, or "
                "use ctx.transaction(...) and tx.spawn(...)."
            )
        if self.exits is not None and self.loop is None and not self.replay.is_exit(name):
            for block in self.exits.due(get_ident().__eq__):
                block.call()
        if self.claim.notes.deadline_at and phase is WORKING:
            self.check_deadline()
        if self.policy is not None:
            self.policy.note_call(name, what, arguments)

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
        try:
            return self.replay.begin(name, what, was, again=again)
        except InvalidValue:
            self.misused = True
            raise

    def patched(self, name: str) -> bool:
        """See `Context.patched`."""
        if self.executing() is not None:
            raise self.asked_in_step(name, "patch")
        with suppress(Stop):  # The function ends at its next step.
            self.allow(name, "patch")
        step, stored = self.replay.patch(name)
        if stored is not None:
            return stored
        replay, answer = self.replay, False
        with suppress(Stop):
            answer = replay.is_past_history(tuple if self.stopped else self.store.retrying_steps)
            # The undo steps that a task owes show that it has come further too.
            answer = replay.note_answer(step, answer and not (self.collects_undos and replay.unregistered()))
            if not self.stopped:
                keep_answer(self.store, self.definition, step, answer)
        return answer

    def register(self, undo: Undo) -> None:
        """Register an undo step."""
        self.begin(undo.step, arguments=undo)
        self.replay.register(undo)

    def enter_block(self, undo: Undo, call: Callable[[], Any]) -> tuple[Exits, Exit]:
        """Register the step of an `on_exit`. `call` calls it as a step."""
        self.begin(undo.step, arguments=undo)
        self.replay.register(undo, is_exit=True)
        exits = self.exits = self.exits or Exits(self.replay, self.definition.give_up_on)
        return exits, exits.enter(undo.step, call)

    def returns_cancelled(self) -> bool:
        """Note that a step has finished although its call was cancelled. Returns whether the function gets the result all the same.

        It does at the end of the replay of a failed task, so that it can register the step's undo step.
        """
        self._has_unseen, ending = True, self.replay.ending
        return (
            ending is not None and failure_reasons.has_unseen(ending.reason) and self.replay.has_reached_all()
        )

    def recorded(self, name: str) -> Stored | None:
        """The outcome that an earlier run has stored for a call, or `SKIPPED`; None if the call has to be made now."""
        found = self.replay.call(name)
        if found is not RUN and found is not SKIP:
            self.replay.note_delivery(name)
            return found  # type: ignore[return-value]
        if self._spawns:
            self.decide_spawns()
        return None if found is RUN else self.skip(name)

    def skip(self, name: str) -> Stored:
        """Skip a call that may not be made, or end the function there."""
        if not self.replay.skip(name):
            raise Stop
        return SKIPPED

    def note_unwinding(self, step: str) -> None:
        """Note that a step is about to be called, in case the function is handling an exception."""
        if (error := sys.exception()) is not None:
            self.unwinding[step] = error

    def note_failure(self, step: str | None, error: BaseException) -> None:
        """Tell a dry run or a test of a failed attempt."""
        if self.policy is not None:
            self.policy.note_failure(step, error)
        if self._failure_watcher is not None:
            self._failure_watcher(self.task_id, step, error)

    # --- values that a replay does not have ---------------------------------------------------------------------------

    def placeholder(self, name: str) -> Any:
        """What a skipped call returns."""
        return (Placeholder if self.policy is None else self.policy.placeholder)(partial(self.needs, name))

    def needs(self, name: str) -> NoReturn:
        """End the function or the undo step that uses the result of a skipped call."""
        self.replay.note_need(name)
        if self.policy is not None:
            self.policy.note_need(name)
        if self.replay.ending is None or self.collects_undos:
            raise Stop
        raise GiveUp(f"it needs the result of {name!r}, which this task has never run")

    def needs_unfit(self, error: Unfit) -> NoReturn:
        """End the function or the undo step that uses a value which does not fit."""
        raise Stop if self.collects_undos else self.leave_to_others(error)

    def missing(self, failed: str) -> Missing:
        """What ends the code that uses an unstored part of the exception of `failed`. Nothing does while the task is undone."""
        self.has_causes = True
        return GUESSES[self.guess] if self.replay.ending is not None else partial(self._needs_part, failed)

    def _needs_part(self, failed: str, part: str) -> NoReturn:
        message = (
            f"the function uses {part} of the exception of {failed}, and that is not stored. Use its error code, pass the part to "
            "logging as an argument, or catch the exception where it is raised, and return what the function needs."
        )
        if self.is_left or self.is_reported:
            raise Unfit(message)
        if self.policy is not None:
            self.policy.note_missing(Unfit(message))
        if self.executing() is not None or not self.definition.takes_context:
            # Each worker that tried it would repeat the effects of the code before.
            raise self.fail_for_good(GiveUp(message))
        stop = self.leave_to_others(Unfit(message))
        if self.loop is not None:
            self.loop.give_up()
        raise stop

    # --- spawns -------------------------------------------------------------------------------------------------------

    def request(
        self, spawns: Spawns, new: NewTask, was: str | None, prepare: Callable[[NewTask], NewTask] | None
    ) -> Spawn:
        """See `Spawns.request`."""
        if (handled := sys.exception()) is None:
            handled = handled_by_caller.get()
        try:
            with spawns.lock:
                spawn = spawns.request(
                    scope_in_context(), new, was, prepare, real_time if handled is None else None
                )
        except Unfit as error:
            raise self._mismatch(spawns, error) from None
        if handled is not None and new.idempotency_key is None:
            self.failure_path.note_spawn(spawns.scope, spawn, handled)
        return spawn

    def decide(self, spawns: Spawns, *, everything: bool = True) -> None:
        """Spawn the tasks of new calls. See `Spawns.decide`."""
        try:
            with spawns.lock:
                self._decide(spawns, everything=everything)
        except Unfit as error:
            raise self._mismatch(spawns, error) from None

    def decide_spawns(self) -> None:
        """`decide` the calls between the steps, if any are undecided."""
        if self._spawns and self._spawns[0].undecided:
            self.decide(self._spawns[0])

    def keyed(self, new: NewTask) -> NewTask:
        """Give a key to a task that cannot be spawned as a step. The same call with the same params gets it again in the next run."""
        if self.is_reported or self.is_outlived():
            return new
        if new.meta is None and self.claim.notes.meta:
            new = new._replace(meta=self.claim.notes.meta)  # It is spawned through the engine, without hooks.
        if new.idempotency_key is None:
            if (self.executing() or self).spawns.always_counts(new):
                return new
            new = new._replace(idempotency_key=self.next_key(new.task_name, plain(new.params)))
        return new._replace(kept_for=self.task_id)

    def next_key(self, *parts: str) -> str:
        """A key for the next call of the executing step or function that these texts describe."""
        spawns = (self.executing() or self).spawns
        call = self.store.key_of(spawns.scope, *parts)
        with spawns.lock:
            return f"{call}-{spawns.count(call)}"

    def _decide(self, spawns: Spawns, *, everything: bool) -> None:
        in_step = bool(spawns.scope)
        may_write = in_step or not self.collects_undos
        plan = spawns.decide(everything=everything, spawns=may_write)
        if plan.reused and may_write:
            self.store.note_other_arguments({step: each.new.params for step, each in plan.reused.items()})
            self.failure_path.note_answers({step: each.new.params for step, each in plan.reused.items()})
        new = [(step, (each.new, each.was)) for step, each in plan.new.items()]
        for start in range(0, len(new), BATCH):
            spawns.note_spawned(
                plan,
                self.store.spawn_children(
                    dict(new[start : start + BATCH]), in_step=in_step, in_exit=spawns.in_exit
                ),
            )

    def _mismatch(self, spawns: Spawns, error: Unfit) -> BaseException:
        if spawns.scope or not self.definition.takes_context:
            # Each worker that tried it would repeat the effects of the code before.
            return GiveUp(str(error))
        return self.leave_to_others(error)

    # --- waits --------------------------------------------------------------------------------------------------------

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
        limit, would_stay = self.definition.limit, how.get("parks", True) is None
        if would_stay and limit is not None and limit.only_running and self._keeps_others_waiting():
            how["parks"] = True
        found = self.store.look(
            waits, notes_owed=self.definition.takes_context and self.replay.ending is None, **how
        )
        if found.parked:
            self.note_unreached()
            raise self.stop()
        return found

    def wait_for_all(self, waits: Sequence[Wait]) -> list[Stored]:
        """The outcomes of steps that wait together. If one has none, park the run."""
        found = {each.step: outcome for each in waits if (outcome := self.recorded(each.step)) is not None}
        if wanted := [each for each in waits if each.step not in found]:
            found |= self._stay_or_park(wanted).outcomes
        return [found[each.step] for each in waits]

    def wait(self, name: str, event: str, timeout: float | None, **how: Any) -> Stored:
        """A waiting step's outcome. If it has none, park the run. `how`: further fields of `Wait`."""
        return (
            self.recorded(name)
            or self._stay_or_park([self.wanted(name, event, timeout, **how)]).outcomes[name]
        )

    def _stay_or_park(self, waits: Sequence[Wait]) -> Look:
        """Return the outcomes of all these waits, or park the run.

        Parking at every wait would make a long task quadratic. So a run with a long history keeps its worker for a moment, as long as the
        pool does not need it. A stay has two writes: one look begins the waits, and another one stores their outcomes or parks the run.
        """
        pool, replay, seconds = self.claim.pool, self.replay, 0.0
        if pool is not None and len(replay.history.outcomes) + len(replay.finished) >= _LONG_HISTORY:
            with suppress(StoreError):  # The look meets the error again, and deals with it.
                seconds = pool.seconds_to_stay()
        if pool is None or not seconds or not all(_may_end_within(each, seconds) for each in waits):
            return self.threads.alone(self.look, waits)
        first = self.threads.alone(partial(self.look, waits, parks=None))
        if not (left := [each for each in waits if each.step not in first.outcomes]):
            return first
        with suppress(StoreError):
            pool.stay(seconds, partial(self._is_stay_over, left.copy(), first.due_at))
        last = self.threads.alone(self.look, left)
        return last._replace(outcomes=first.outcomes | last.outcomes)

    def _is_stay_over(self, left: list[Wait], due_at: str) -> bool:
        """Return whether the waits have ended, or the run has to leave. Ended waits are removed from `left`, so that each is read once."""
        database, deadline = self.engine.database, self.claim.notes.deadline_at
        now = database.now()
        if self.stopped or now >= due_at or (deadline and seconds_between(now, deadline) <= _DEADLINE_MARGIN):
            return True

        def read(connection: Connection) -> bool:
            while left and has_happened(connection, left[-1]):
                left.pop()
            return not left or not may_stay(connection, left[-1], self.claim.task.queue)

        return database.read(read)

    def _keeps_others_waiting(self) -> bool:
        """Return whether another task waits for the place under a limit that this run would give up if it were parked."""
        with suppress(StoreError):  # The look meets the error again, and deals with it.
            return self.engine.database.read(partial(is_place_wanted, task_id=self.claim.task.task_id))
        return False

    # --- the end of the run -------------------------------------------------------------------------------------------

    def is_failure(self, error: BaseException) -> bool:
        """Whether this exception is a failure of the function, unlike the run's own `Stop`, and Ctrl-C on the main thread."""
        if os.getpid() != self._process or isinstance(error, WorkflowSuspended):
            return False
        if isinstance(error, Stop):
            # A run ends before it raises `Stop`, unless it collects its undo steps. So any other `Stop` belongs to another run.
            return not (self.stopped or self.collects_undos)
        return not isinstance(error, KeyboardInterrupt) or current_thread() is not main_thread()

    def is_draining(self) -> bool:
        """Whether the run has to be handed back before its next step."""
        pool = self.claim.pool
        if pool is None or not self.definition.takes_context or not pool.is_stopping():
            return False
        # A function that outgrows each process before its first new step would be handed back for ever.
        return bool(self.replay.finished) or pool.supervision is None or not pool.supervision.is_too_large

    def note_unreached(self) -> None:
        """Note the finished steps that the function did not call, for the monitor."""
        replay = self.replay
        if replay.history.outcomes and replay.ending is None:
            unreached = replay.unreached()
            if unreached != list(replay.history.unreached):
                self.store.note_unreached(unreached)

    def note_owed(self) -> None:
        """Store the undo steps of a run that ends without being parked."""
        replay = self.replay
        may_owe = replay.has_undos() or self._hung or self.exits is not None
        if (may_owe or self._notes_that_nothing_is_owed()) and replay.ending is None:
            self.store.note_owed(replay.owed(hung=self._hung))

    def _notes_that_nothing_is_owed(self) -> bool:
        """Whether a task without undo steps has to record that it has none, because it may be ended before its next run.

        At a deadline, any pool can then end the task. After a cancellation, it needs no replay of a step that a deploy has removed.
        """
        settlement = self._settlement
        if not (
            self.definition.takes_context and settlement and (settlement.interrupted or settlement.retryable)
        ):
            return False
        noted = self.replay.history.owed
        return bool(self.claim.notes.deadline_at) or self.replay.owed().after != (noted and noted.after)

    def collect_again(self) -> None:
        """Prepare a second call of a function that is replayed for its undo steps."""
        self.replay.collect_again()
        self.locals.clear()
        self._spawns, self.exits = [Spawns(self.replay)], None

    def begin_undoing(self) -> list[Undo]:
        """End the replay. Returns the undo steps, the latest first."""
        self.misused, self.exits = False, None
        undos, owed = self.replay.begin_undoing(), self.replay.history.owed
        # Some are only registered now, as in `finally`. The next run must not take their outcomes for those of the function's steps.
        if owed is not None and (late := [each.step for each in undos[::-1] if each.step not in owed.steps]):
            self.store.note_owed(owed._replace(steps=[*owed.steps, *late]))
        return undos

    def stop(self, settlement: Settlement | None = None) -> Stop:
        """End the run. Returns the exception that ends the function."""
        if not self.stopped:
            self._settlement = settlement
            self.replay.end()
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
        self.store.restart(params, limit_key)
        self.is_left = True
        raise self.stop()

    def lose(self, error: BaseException) -> Stop:
        """Stop because the claim has ended, the task is to be cancelled, or the store cannot be used."""
        if not self.stopped:
            task = self.claim.task
            logger.info("%s: task %s stopped: %s", task.name, self.task_id, error)
            if self.store.is_outage(error):
                return self.pause()
            if may_last(error) and self.replay.ending is None:
                with suppress(StoreError):
                    return self.fail_attempt(error, self.definition.attempts)
            if isinstance(error, StoreError):
                return self.stop(
                    failure(task, error, failure_reasons.of_pause(_STORE_PAUSE), delay=_STORE_PAUSE)
                )
            if isinstance(error, TaskCancelledError) and self.replay.ending is None:
                return self.pause()  # The next run undoes its steps.
            self.claim.end(ClaimEnd.LOST)
        return self.stop()

    def leave_to_others(self, why: Exception) -> Stop:
        """Leave the run to workers with a version of the code that the stored values fit."""
        if not self.stopped:
            self._unfit = why
            if self.policy is not None:
                self.policy.note_unfit(why)
        return self.stop()

    def check_deadline(self) -> None:
        """End the run if the task's deadline has passed."""
        if self.engine.database.now() >= self.claim.notes.deadline_at:
            task = self.claim.task
            has_begun = task.attempt > 1 or task.reclaims or self.replay.has_begun()
            # The function has not come to all that it registers with `on_failure`.
            raise self.fail_for_good(self._late(), undone=not has_begun)

    def expire(self) -> None:
        """End a run that is still busy at its task's deadline. This does not block."""
        if self.may_expire:
            self.may_expire = False
            if self.loop is None:
                Thread(
                    target=self.go_on_without, args=(self._expire,), name="dura-deadline", daemon=True
                ).start()
            else:
                with suppress(ReferenceError):  # The function has just returned.
                    self.loop.expire()

    def fail_late(self, *, in_step: bool) -> None:
        """Let the task fail because of its deadline, whatever else was to become of the run."""
        self._hung, self._unfit, self._settlement = not in_step, None, self._final(self._late(), undone=False)
        self.replay.end()

    def go_on_without(self, end: Callable[[], None]) -> None:
        """End a run whose thread hangs, settle it once the steps on other threads have ended, and give its worker another thread."""
        claim = self.claim
        try:
            with suppress(Stop):
                end()
            if (settlement := self.outcome()) is not None:
                claim.end(ClaimEnd.SETTLED)
                settle(claim, settlement)
        except EngineError as lost:
            # If the run is still this worker's, its lease runs out.
            logger.info("%s: task %s: %s", claim.task.name, self.task_id, lost)
        finally:
            self.stop()
            claim.end(ClaimEnd.LOST)
            if claim.abandon is not None:
                claim.abandon()
            django_connections.close()
            self.engine.close()

    def free_schedule(self) -> None:
        """Let the task's schedule go on, since the function has returned. If that cannot be written, the pools do it later."""
        task = self.claim.task
        with suppress(StoreError):
            self.engine.database.write(
                partial(held_slots.note_return, run_id=task.run_id, token=task.claim_token)
            )

    def _expire(self) -> None:
        self.fail_late(in_step=bool(self.threads.busy))
        for thread, attempt in self.threads.busy.copy().items():
            if attempt.abandon(keeps_result=True):
                self.threads.leave(thread)
        with suppress(StoreError):
            hold = partial(held_slots.hold, run_id=self.claim.task.run_id, of_limit=False)
            self.holds_schedule = self.engine.database.write(hold)
        if self.holds_schedule and self.is_released:
            self.free_schedule()

    def _late(self) -> DeadlineExceeded:
        return DeadlineExceeded(message_for(self.claim.notes.deadline_at))

    def fail_attempt(self, error: BaseException, attempts: int, least_delay: float = 0.0) -> Stop:
        """Stop, and use up an attempt of the code between the steps."""
        task = self.claim.task
        if (made := 1 + self.store.failed_attempts()) >= attempts:
            return self.fail_for_good(error)
        delay = max(self.store.retry_delay(made, default=self.definition.retry), least_delay)
        logger.warning(
            "%s: task %s failed, attempt %d of %d; %s: %s",
            *(task.name, task.task_id, made, attempts, self.next_attempt(delay), in_one_line(error)),
        )
        return self.stop(failure(task, error, {}, delay=delay))

    def next_attempt(self, delay: float) -> str:
        """What the log says about the attempt that follows a failure."""
        if self.store.is_cancelled():
            return "there is no next one, because the task is cancelled"
        return f"the next one is in {round(delay, 3) if 0 < delay < 1 else round(delay)} s"

    def fail_for_good(self, error: BaseException, *, undone: bool | None = None) -> Stop:
        """Stop, and let the task fail once its steps are undone. `undone`: whether nothing is left to undo; by default, the run knows."""
        if undone is None:
            undone = self.replay.owes_nothing()
        return self.stop(self._final(error, undone=undone))

    def fail_at_slip(self, error: BaseException) -> Stop:
        """`fail_for_good`, at a line that may have an effect. As after a hang, the replay ends at the last undo step."""
        self._hung = self.replay.has_undos()
        return self.fail_for_good(error)

    def _final(self, error: BaseException, *, undone: bool) -> Settlement:
        task, self.error = self.claim.task, error
        message = message_of(error) or type(error).__name__
        logger.error(
            "%s: task %s failed for good: %s", task.name, self.task_id, message, exc_info=root_cause(error)
        )
        facts = failure_reasons.of_final(unseen=self._has_unseen)
        if self.replay.ending is None:
            chain = () if isinstance(error, StepFailed) else chain_of(error)
            failed = [each.step for each in chain if isinstance(each, StepFailed)]
            handlers = self.replay.replayed_after(error.step) if isinstance(error, StepFailed) else ()
            facts |= failure_reasons.of_stored_failures(self.replay.unhandled_failures(), failed, handlers)
            facts |= failure_reasons.of_handled(self.replay.handled_failures())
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
        delay = self.store.defer(self._unfit)
        logger.warning(
            "%s: task %s is left to other workers for %.1f s: %s", task.name, task.task_id, delay, self._unfit
        )
        return None

    def report_end(self, info: FullTaskInfo | None = None) -> None:
        """Call the `ended` hooks, if the task has ended with this claim, or as `info` says, and they have not been called."""
        hooks, task = self.definition.app.hooks.ended, self.claim.task
        if not hooks or self.is_reported:
            return
        try:
            info = info or self.store.ended_task()
        except EngineError as unreadable:
            logger.warning(
                "%s: the hooks for the end of task %s are not called: %s", task.name, task.task_id, unreadable
            )
            return
        # It may have been reported meanwhile, by the thread that has ended the run at its timeout, or by the one that hung.
        if info is None or self.is_reported:
            return
        self.is_reported, error = True, None
        if info.state == State.FAILED:
            error = self.error or failure_of(task.name, task.task_id, info.state, info.failure_reason)
        # The thread of an async task's hooks serves the store otherwise, and must not keep a connection.
        release = django_connections.close if self.definition.is_async else django_connections.renew
        for hook in hooks:
            try:
                hook(self.context, info, error)
            except (Exception, SystemExit):
                logger.exception("%s: a hook has failed after the end of task %s", task.name, task.task_id)
        release()


class StepThreads:
    """The threads of an ordinary function that execute steps. Its run must not end while one does, or the step would be repeated."""

    __slots__ = ("_ending", "busy")

    def __init__(self) -> None:
        self.busy: dict[int, Executing] = {}
        """By their threads."""
        self._ending = Lock()

    def enter(self, step: Executing) -> None:
        """Note that this thread executes a step. Check afterwards whether the run has ended: the thread that ends it waits for steps last."""
        self.busy[thread := get_ident()] = step
        # `alone` takes the lock before it looks for steps, so one of the two threads sees the other.
        if self._ending.locked():
            self.leave(thread)
            with self._ending:
                self.busy[thread] = step

    def leave(self, thread: int | None = None) -> None:
        """Note that nobody has to wait for a thread any more; by default for this one."""
        self.busy.pop(thread or get_ident(), None)

    def wait(self) -> None:
        """Wait for the steps on other threads."""
        while set(self.busy) - {get_ident()}:
            time.sleep(_POLL_SECONDS)

    def alone(self, call: Callable[..., R], *args: object) -> R:
        """Make a call that may end the run, while no step executes or begins."""
        with self._ending:
            self.wait()
            return call(*args)


def real_time() -> float:
    """Seconds since 1970, as the application's own code reads them."""
    return system_clock().timestamp()


def _may_end_within(wait: Wait, seconds: float) -> bool:
    if wait.kind is WaitKind.SLEEP:
        return wait.timeout_seconds is not None and wait.timeout_seconds <= seconds
    return wait.question is None  # People take longer.
