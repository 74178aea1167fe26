"""The periodic jobs with which every pool keeps its store moving. `job_runner.py` says when and where each runs.

Each job has a method `turn`, and writes nothing unless it finds something to do.
"""

import math
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from threading import Thread
from time import monotonic
from typing import Final

from dura.base.clock import seconds_between
from dura.base.log import log_failure, logger_of
from dura.base.runtime.threads import new_thread
from dura.base.states import State
from dura.base.store_address import is_server
from dura.db.backend import PATIENCE, RefusedError
from dura.db.concurrency.pool_ids import pool_number
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.engine import DurableEngine
from dura.errors import DamagedValue, EngineError, NotStorable, StoreBusy
from dura.records import ClaimedTask
from dura.store.claim_state.held_claim import Claim, find_claim
from dura.store.claims import deadlines
from dura.store.claims.fencing import live_claims
from dura.store.claims.wake_due_runs import is_more_than_a_batch_due, promote_due
from dura.store.queries.task_info import full_info
from dura.store.scheduling import concurrency_limits
from dura.store.scheduling.concurrency_limits import HELD_SECONDS, HeldSlot, SlotKind
from dura.store.statistics.recorder import record
from dura.store.waits import messages, wake_runs
from dura.store.waits.waits import arrived
from dura.workers import django_connections
from dura.workers.leases import Leases
from dura.workers.pool_state import PoolState
from dura.workers.run_handler import Handler, wrap_handler
lazy from dura.workers.aio.async_runs import AsyncRuns

logger = logger_of("dura.workers")


_ROW_ERRORS: Final = (DamagedValue, NotStorable, RefusedError)
"""The errors that a single row of a batch can cause."""

_LATE_SECONDS: Final = 0.9
"""Seconds for which a task past its deadline is left to the workers. Slightly less than a job's interval."""

_TURNS_FOR_OTHERS: Final = 60
"""Number of passes of this job for which a late task is left to another pool that has its code.

The wait is limited because that pool may be frozen.
"""

_MAX_TURN_SECONDS: Final = 0.25
"""Seconds after which a pass starts no further batch, because the same thread must renew the pool's leases."""

_MAX_HOOK_THREADS: Final = 8

_POOL_END_SECONDS: Final = 3.0
"""How long a pool that ends waits for the hooks."""

_OFFER_SECONDS: Final = 5.0
"""Seconds between two searches for messages whose retry is due."""

_RECORD_RETRY_SECONDS: Final = 5.0
"""Seconds before statistics are recorded again after a locked store. Their reads are too costly for every second."""

_SLOT_RENEWAL_SECONDS: Final = HELD_SECONDS / 4


class RunWatch:
    """Notifies the running tasks whose claim was lost, whose wait is over, or whose deadline has passed."""

    def __init__(self, pool_state: PoolState, async_runs: AsyncRuns) -> None:
        self._engine, self._executing, self._async_runs = pool_state.engine, pool_state.executing, async_runs
        self._seen: set[str] = set()
        """Ids of the async runs whose handlers were executing at the last turn."""

    def turn(self) -> None:
        """Notify the running tasks whose claim was lost, whose wait is over, or whose deadline has passed.

        Raises:
            StoreError: The store cannot be used. The next call tries again.
        """
        self._async_runs.check_loop()
        self._tell_async_runs()
        for claim in self._executing.copy():
            run, deadline = claim.run, claim.deadline_at
            if run is not None and deadline and self._engine.database.now() >= deadline:
                run.lifecycle.expire()

    def _tell_async_runs(self) -> None:
        """Interrupt async runs that were cancelled or lost their claims, and wake those whose waits are over.

        The store is not read if no run waits and all have started since the last call, as their claims are
        that fresh.
        """
        tasks, listening = self._async_runs.interruptible(), self._async_runs.listening()
        before, self._seen = self._seen, {task.run_id for task in tasks}
        if not listening and before.isdisjoint(self._seen):
            return

        def read(connection: Connection) -> tuple[dict[str, tuple[int, int]], set[tuple[str, str]]]:
            live = live_claims(connection, [task.run_id for task in tasks])
            return live, arrived(connection, list(listening)) if listening else set()

        live, waits = self._engine.database.read_without_snapshot(read)
        unwanted = [task for task in tasks if not _may_go_on(task, live)]
        for task in unwanted:
            if driver := find_claim(task.run_id, task.claim_token).handler.driver:
                driver.note_unwanted()
        self._async_runs.interrupt(unwanted)
        for task_id in {task_id for task_id, step in waits if step in listening[task_id].steps}:
            listening[task_id].notify()


def _may_go_on(task: ClaimedTask, live: Mapping[str, tuple[int, int]]) -> bool:
    """Whether a run is still held by its claim, and its task is not to be cancelled."""
    token, ending = live.get(task.run_id, (None, 0))
    return token == task.claim_token and (not ending or bool(find_claim(task.run_id, token).ending))


class DeadlineWatch:
    """Fails the "late" tasks of any queue, whose deadlines had already passed at the previous turn.

    The pool whose transaction ends a task calls its `ended` hooks, so they are called once. A pool that lacks a
    task's code therefore leaves the task to a live pool that has it. Each turn also passes the store's time to
    the pool's `Leases`.
    """

    def __init__(
        self,
        engine: DurableEngine,
        handlers: Mapping[str, Handler] | None = None,
        leases: Leases | None = None,
    ) -> None:
        self._engine, self._handlers, self._leases = engine, handlers or {}, leases
        self._times = deque([""] * (_TURNS_FOR_OTHERS + 1), maxlen=_TURNS_FOR_OTHERS + 1)
        """The store's time at each of the latest turns, oldest first."""
        self._turned_at = -math.inf
        self._hooks, self._sweep = _HookThreads(engine), _Sweep()

    def turn(self) -> None:
        if (began := monotonic()) - self._turned_at < _LATE_SECONDS:
            return
        self._turned_at = began
        self._times.append(self._engine.database.now())
        if self._leases is not None:
            self._leases.observe_time(self._times[-1])
        try:
            while (until := min(self._times[-2], self._times[-1])) and self._end(until) == deadlines.BATCH:
                if monotonic() - began >= _MAX_TURN_SECONDS:
                    return
            self._sweep.finish()
        finally:
            self._hooks.keep_up()

    def _end(self, until: str) -> int:
        """Try to end one batch of the tasks whose deadline was at or before `until`. Return the batch's size."""
        database, sweep = self._engine.database, self._sweep
        missed = partial(deadlines.missed, until=until, offset=sweep.offset)
        late = database.read_without_snapshot(missed)
        if any(each.name not in self._handlers for each in late) and (
            left := deadlines.names_of_living_pools(database).difference(self._handlers)
        ):
            late = database.read(partial(missed, left=left, overdue=self._times[0]))
        if not late:
            return 0
        end = partial(_end_late, self._engine, self._handlers, self._hooks.add)
        spares = [] if self._leases is None else [self._leases.spare]
        try:
            sweep.offset += len(late) - end(partial(deadlines.end_missed, late=late, spares=spares))
        except _ROW_ERRORS:
            # Retry row by row and without reclaiming, since the error may also come from the expired lease of
            # an unrelated task.
            failed = sweep.each_alone(late, lambda task: end(partial(deadlines.end_unheld, late=[task])))
            sweep.offset += len(failed)
        return len(late)


def end_late_tasks(engine: DurableEngine, until: str, handlers: Mapping[str, Handler] | None = None) -> int:
    """End a batch of the tasks that no worker holds and whose deadline was at or before `until`.

    Returns how many were ended. Their `ended` hooks are called on this thread.
    """
    late = engine.database.read(partial(deadlines.missed, until=until))
    end = partial(deadlines.end_missed, late=late)
    return _end_late(engine, handlers or {}, lambda call: call(), end) if late else 0


def seconds_to_deadline(engine: DurableEngine) -> float | None:
    """Seconds until the next deadline of a live task; None if there is none."""
    now = engine.database.now()
    deadline = engine.database.read(partial(deadlines.next_deadline, after=now))
    return None if deadline is None else seconds_between(now, deadline)


def _end_late(
    engine: DurableEngine,
    handlers: Mapping[str, Handler],
    submit: Callable[[Callable[[], None]], None],
    end: Callable[[Transaction], Sequence[deadlines.Ended]],
) -> int:
    """Commit `end`, pass the calls of the ended tasks' hooks to `submit`, and return the number of those tasks."""
    database = engine.database
    ended = database.write(end, patience=PATIENCE)
    for task in ended:
        handler = handlers.get(task.name)
        if handler is None or (report_late := wrap_handler(handler).report_late) is None:
            # No hook reports this failure, so log a plain error, which an error tracker may pick up.
            fate = (
                "will fail after a worker has run its undo steps"
                if task.undoes_first
                else "failed permanently"
            )
            logger.error("%s: task %s %s: %s", task.name, task.task_id, fate, task.message)
            continue
        rest = "; a worker will run its undo steps" if task.undoes_first else ""
        log_failure(task.name, task.task_id, task.message + rest)
        if task.undoes_first:
            continue  # The worker that runs the undo steps calls the hooks.
        try:
            # Read the task now, since it may be requeued or removed while its hook waits behind slow ones.
            info = database.read(partial(full_info, task_id=task.task_id))
        except EngineError as error:
            logger.warning(
                "%s: the `ended` hooks of task %s could not be called: %s",
                task.name,
                task.task_id,
                error,
            )
            continue
        if info.state == State.FAILED:
            submit(partial(report_late, engine, task, info))
    return len(ended)


class _HookThreads:
    """A queue of hook calls, served by threads that are started on demand and end when it is empty.

    A call that hangs blocks neither the pool nor the other calls.
    """

    def __init__(self, engine: DurableEngine) -> None:
        self._engine = engine
        self._calls: deque[Callable[[], None]] = deque()
        self._threads: list[Thread] = []
        self._is_awaited = self._has_warned = False

    def add(self, call: Callable[[], None]) -> None:
        """Queue a call for the next `keep_up`."""
        self._calls.append(call)
        if not self._is_awaited:
            self._is_awaited = True
            self._engine.database.call_at_pool_end(self._finish)

    def keep_up(self) -> None:
        """Start one more thread if calls are waiting; call it about once a second."""
        if not self._calls:
            self._has_warned = False
            return
        self._threads = [thread for thread in self._threads if thread.is_alive()]
        if len(self._threads) < _MAX_HOOK_THREADS:
            thread = new_thread("dura-ended", self._work)
            thread.start()
            self._threads.append(thread)
        elif not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the `ended` hook is slow or hung; %d tasks that missed their deadline are waiting for it",
                len(self._calls),
            )

    def _work(self) -> None:
        try:
            while True:
                try:
                    call = self._calls.popleft()
                except IndexError:
                    return
                try:
                    copy_context().run(call)
                except BaseException:
                    logger.exception("a hook raised an exception for a task that missed its deadline")
        finally:
            django_connections.close()
            self._engine.close()

    def _finish(self) -> None:
        until = monotonic() + _POOL_END_SECONDS
        self.keep_up()
        # Other pools of the engine call this too, and must not wait for the same hook again.
        threads, self._threads = self._threads, []
        for thread in threads:
            thread.join(max(until - monotonic(), 0))
        if busy := sum(thread.is_alive() for thread in threads):
            left = busy + len(self._calls)
            logger.warning(
                "the pool is stopping, but the `ended` hook has not finished for %d tasks that missed "
                "their deadline",
                left,
            )


class Offering:
    """Wakes the tasks that have unreadable messages set aside, at the pool's start and when a retry is due.

    A task sets a message aside if it does not have the expected type. The message is then "on offer": a pool with
    newer code may still receive it. At the start, only tasks named in `names` are woken.
    """

    def __init__(self, engine: DurableEngine, names: Container[str]) -> None:
        self._database, self._names = engine.database, names
        self._cursor: messages.Cursor | None = None
        self._has_started = False
        self._looked_at: str | None = None
        self._sweep = _Sweep()
        self._left: list[messages.Key] = []
        """Messages whose tasks could not be woken when this pool started, and are tried again later."""

    def turn(self) -> None:
        """Wake one batch of the tasks whose set-aside messages are due for a retry. Call this about once a second."""
        now = self._database.now()
        self.wake_for_start()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < _OFFER_SECONDS:
            return
        if again := self._left[: messages.OFFER_BATCH]:
            self._left = self._left[messages.OFFER_BATCH :] + self._wake(again, anew=True)
        if found := self._database.read(partial(messages.due_offers, now=now, offset=self._sweep.offset)):
            self._sweep.offset += len(self._wake(found, anew=False))
        if len(found) < messages.OFFER_BATCH:
            self._looked_at = now
            self._sweep.finish()

    def wake_for_start(self) -> bool:
        """Wake a batch of the tasks that had messages set aside when the pool started.

        Return whether more may remain.
        """
        if not self._has_started:
            after = self._cursor or messages.Cursor(self._database.now())
            found, cursor = self._database.read(
                partial(messages.offers_of_names, names=self._names, after=after)
            )
            if found:
                self._left += self._wake(found, anew=True)
            self._cursor, self._has_started = cursor, cursor is None
        return not self._has_started

    def _wake(self, keys: list[messages.Key], *, anew: bool) -> list[messages.Key]:
        """Wake the tasks of these messages, and return the messages whose tasks could not be woken now."""

        def wake(some: list[messages.Key]) -> list[messages.Key]:
            return self._database.write(
                partial(messages.wake_for_offers, messages=some, anew=anew), patience=PATIENCE
            )

        try:
            return wake(keys)
        except _ROW_ERRORS:
            return self._sweep.each_alone(keys, lambda message: not wake([message]))


class Recorder:
    """Records the statistics of each task name once a minute, and the symptoms that they show.

    Every pool does so, and whichever comes first writes that minute's rows.
    """

    def __init__(self, engine: DurableEngine) -> None:
        self._database = engine.database
        self._looked_at: str | None = None
        self._pause, self._idle_until = 0.0, ""

    def turn(self) -> None:
        database, now = self._database, self._database.now()
        if self._looked_at is None or not 0 <= seconds_between(self._looked_at, now) < self._pause:
            pause = _RECORD_RETRY_SECONDS
            with suppress(StoreBusy):
                pause, self._idle_until = record(database, PATIENCE, idle_until=self._idle_until)
            self._looked_at, self._pause = now, pause


class SlotKeeper:
    """Frees or renews the slots of limits that are "held": their tasks have ended, but the functions still execute.

    The job frees the slots that have expired or whose process has died. A supervised process renews its own slots
    instead, for as long as their functions execute. Once a task or a schedule waits for such a slot, the function
    counts as abandoned, so the supervisor replaces the process after the grace period. See
    `store/scheduling/concurrency_limits.py`.
    """

    def __init__(self, pool_state: PoolState) -> None:
        self._pool_state = pool_state
        self._database = pool_state.engine.database
        self._abandoned: set[Claim] = set()
        """The claims that were reported to the supervisor as abandoned."""

    def turn(self) -> None:
        database = self._database
        if not (slots := self._keep_own(database.read_without_snapshot(concurrency_limits.held_slots))):
            return
        now, lives = (
            database.now(),
            database.living({number for slot in slots if (number := pool_number(slot.worker))}),
        )
        for slot in slots:
            is_orphaned = not lives.get(pool_number(slot.worker) or "", True)
            try:
                if is_orphaned or slot.kind == SlotKind.RESERVED or slot.is_older(HELD_SECONDS, now):
                    database.write(partial(wake_runs.free_held, slot=slot), patience=PATIENCE)
            except StoreBusy as error:
                # On PostgreSQL, a slot whose key is locked is skipped for now, so that it delays no others.
                if not database.may_be_one_lock(error):
                    raise

    def _keep_own(self, slots: list[HeldSlot]) -> list[HeldSlot]:
        """Renew the slots of functions that still execute in this process, and return all other slots.

        Without a supervisor, only the slots for ancestors are renewed.
        """
        claims, supervision = self._pool_state.executing.copy(), self._pool_state.supervision
        for claim in self._abandoned - claims:
            self._abandoned.remove(claim)
            assert supervision is not None
            supervision.note_return(claim)
        executing = {(claim.task.run_id, claim.task.claim_token): claim for claim in claims}
        kept = [slot for slot in slots if supervision is not None or slot.kind == SlotKind.ANCESTORS]
        own = {slot: found for slot in kept if (found := executing.get((slot.holder, slot.token)))}
        if due := [slot for slot in own if slot.is_older(_SLOT_RENEWAL_SECONDS, self._database.now())]:
            self._database.write(partial(concurrency_limits.renew_held, slots=due), patience=PATIENCE)
        for slot, claim in own.items():
            if supervision is None or slot.kind == SlotKind.ANCESTORS or claim in self._abandoned:
                continue
            if self._database.read(partial(concurrency_limits.is_held_slot_wanted, slot=slot)):
                self._abandoned.add(claim)
                supervision.note_abandoned(claim, claim.task, None)
        return [slot for slot in slots if slot not in own]


class Waker:
    """A periodic job that makes one batch of due runs pending per call, while the pool's workers are busy.

    A claim wakes one batch, the earliest first, and only pending runs are ordered by priority. Workers with long
    tasks seldom claim, so an urgent run behind a bulk spawn or many timers would wait for one task per batch.

    In an idle pool the job reads nothing, since idle workers wake all due runs themselves.
    """

    def __init__(self, pool_state: PoolState) -> None:
        self._pool_state = pool_state
        self._has_woken = False
        """Whether the last call woke runs. If so, the next call checks for more even if no task is executing."""

    def turn(self) -> float | None:
        """Wake a batch of due runs if needed. Return the seconds until the next batch, or None if none was woken."""
        if not (self._pool_state.executing or self._has_woken):
            return None
        database, began = self._pool_state.engine.database, monotonic()
        self._has_woken = False
        with suppress(DamagedValue):  # The next claim fails the damaged task.
            if database.read_without_snapshot(partial(is_more_than_a_batch_due, now=database.now())):
                self._has_woken = database.write(promote_due, patience=PATIENCE) > 0
        if not self._has_woken:
            return None
        # SQLite has one write lock, so pause for as long as this batch took, to let other processes write.
        return 0.0 if is_server(self._pool_state.engine.db_path) else monotonic() - began


class _Sweep:
    """One pass of a periodic job over its due rows, in batches. A pass may span several turns.

    It skips the rows that cannot be changed, because they are locked, damaged or refused.
    """

    def __init__(self) -> None:
        self.offset = 0
        """The number of rows skipped so far. The next batch starts after them, since they could otherwise fill it."""
        self._error: EngineError | None = None

    def each_alone[Row](self, rows: Iterable[Row], change: Callable[[Row], object]) -> list[Row]:
        """Retry a failed batch row by row. Return the rows for which `change` raises or returns a false value."""
        left = []
        for row in rows:
            try:
                if change(row):
                    continue
            except _ROW_ERRORS as error:
                self._error = self._error or error
            left.append(row)
        return left

    def finish(self) -> None:
        """End the pass, so that the next batch starts at the first row.

        Raise the first row error for the pool to log.
        """
        error, self._error, self.offset = self._error, None, 0
        if error is not None:
            raise error
