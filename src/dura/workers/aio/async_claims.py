"""Claims the async runs of a pool that its workers would claim too slowly.

An idle worker claims a run, in the order of the queue, and hands it to the event loop. A run that completes
claims its successor (`async_runs`). This module adds two more ways, each in the name of a worker:

- The loop adds a batch of claims to its next writes, when a worker has found several async runs in a row, or
  another commit rings (see `db/sqlite/database.py`). So the batch needs no connection or commit of its own.
- While all workers execute synchronous tasks, one more thread claims the async runs, which need no worker.

A batch has no more runs than the pool is executing or has just finished, so that one process does not take a
whole burst of tasks.
"""

import asyncio
from bisect import bisect
from collections import deque
from collections.abc import Sized
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol, cast

from dura.base.clock import monotonic
from dura.base.log import logger_of
from dura.base.system.files.wait_for_io import WatchedFile
from dura.db.transaction import claims_version
from dura.db.write_queue import WriteRequest
from dura.errors import CommitUnknown, StoreError
from dura.records import ClaimedTask
from dura.store.claims.claim_by_name import ShortSearch
from dura.store.claims.claim_runs import ANY_PRIORITY, ClaimRequest, peek
from dura.store.claims.settle_and_claim import Turn, claimed_task, settle_and_claim
from dura.workers.aio.async_store_calls import StoreCalls
from dura.workers.capacity import Slots
from dura.workers.pool_state import PoolState
from dura.workers.worker import Worker

logger = logger_of("dura.workers")

_MAX_CLAIMS: Final = 32
"""Maximum runs in one batch, so that other processes can claim in between."""

_RECENT_SECONDS: Final = 0.1
"""Seconds for which an ended run still makes a batch larger."""

_MAX_IDLE_RINGS: Final = 8
"""Number of rings in a row without a run to claim, after which the loop stops listening until its next run.

Those rings are for other pools or for synchronous tasks, and each costs a read.
"""

_ANSWER_SECONDS: Final = 0.025
"""Seconds after a claim of the loop for which commits of other processes wake no worker."""

_CHECK_SECONDS: Final = 0.1
"""Seconds between two checks of whether all workers are busy."""


class Runs(Protocol):
    """What claims need of their pool's `AsyncRuns`."""

    slots: Slots

    @property
    def running(self) -> Sized:
        """The runs that the loop is executing."""

    def start_all(self, tasks: list[ClaimedTask], worker: Worker) -> None:
        """Start claimed runs in their reserved slots."""


class AsyncClaims:
    """Makes the claims that the module describes, for one pool."""

    def __init__(self, pool_state: PoolState, runs: Runs, calls: StoreCalls) -> None:
        self.freed_at: deque[float] = deque(maxlen=_MAX_CLAIMS)
        """The monotonic times at which runs have recently ended without a successor."""
        self.answered_at: float | None = None
        """When the loop last claimed while it had a bell, or None if a worker has given it a run since."""
        self._pool_state, self._runs, self._calls = pool_state, runs, calls
        self._database = pool_state.engine.database
        self._requests: dict[str, ClaimRequest] = {}
        self._bell: WatchedFile | None = None
        self._has_bell, self._idle_rings = True, _MAX_IDLE_RINGS

    def request_for(self, worker: Worker) -> ClaimRequest | None:
        """Return a copy of the worker's claim request that matches only async tasks.

        Returns None if the event loop should claim no more runs for now. That is the case while the worker
        stops, while the pool backs off from GIL contention, or while a `serving` hook is failing.
        """
        backoff, request = self._pool_state.backoff, worker.request
        if worker.is_stopping() or (backoff is not None and backoff.is_busy) or self._pool_state.outage.error:
            return None
        if request.worker_id not in self._requests:
            self._requests[request.worker_id] = replace(request, names=self._pool_state.async_names)
        return self._requests[request.worker_id]

    # --- batches ------------------------------------------------------------------------------------------------------

    def claim_in_next_batch(self) -> None:
        """Add claims to the loop's next batch of writes. Call this on the loop's thread."""
        if (worker := self._widest_worker()) is not None:
            self._calls.claim(_Batch(self, worker, asyncio.get_running_loop()))

    def reserve(self, worker: Worker) -> tuple[list[WriteRequest[Any]], bool]:
        """Reserve the slots for a batch. Return a request for each slot, and whether more runs may be pending.

        The batch ends before the first synchronous run. It also ends before a run whose process has died, since
        that run could kill the others before they begin.
        """
        room = (self._pool_state.concurrency or 0) - len(self._runs.running)
        if room <= 0 or (wanted := self.request_for(worker)) is None:
            return [], False
        freed_at = list(self.freed_at)
        recent = len(freed_at) - bisect(freed_at, monotonic() - _RECENT_SECONDS)
        most, count = min(len(self._runs.running) + recent, room, _MAX_CLAIMS) or 1, 0
        try:
            pending = self._database.read_without_snapshot(partial(peek, request=wanted, count=most + 1))
        except Exception:  # noqa: BLE001
            return [], False  # A worker meets the same error, and reports it.
        for claim in pending:
            if claim.reclaims or claim.name not in self._pool_state.async_names:
                break
            count += 1
        turn, reserved = Turn(None, wanted), self._runs.slots.reserve_free(min(count, most))
        return [WriteRequest(settle_and_claim, turn) for _ in range(reserved)], count > most

    def start(self, requests: list[WriteRequest[Any]], worker: Worker, version: int) -> None:
        """Start the runs that a batch has claimed, and release its other slots."""
        tasks: list[ClaimedTask] = []
        if self._bell is not None and requests[0].error is None:
            self.answered_at = monotonic()
        try:
            for request in requests:
                if isinstance(request.error, CommitUnknown):
                    worker.note_unknown_claim()
                claim = request.result.claim if request.error is None and request.result else None
                if claim is not None and (task := claimed_task(self._database, claim, version)) is not None:
                    tasks.append(task)
        finally:
            for _ in range(len(requests) - len(tasks)):
                self._runs.slots.release()
            if tasks:
                self._runs.start_all(tasks, worker)

    # --- rings, on the loop's thread ----------------------------------------------------------------------------------

    def listen(self) -> None:
        """Claim after each ring from now on, if the store has a bell."""
        self.answered_at = None
        if self._bell is None and self._has_bell:
            self._bell = self._database.work_bell()
            self._has_bell = self._bell is not None
        if self._bell is not None:
            self._bell.watch()  # The file is replaced whenever the last connection to the store is closed.
            self.note_work()

    def note_work(self) -> None:
        """Record that a run has been claimed, so that further rings are worth a read."""
        if self._bell is not None and self._idle_rings >= _MAX_IDLE_RINGS:
            Context().run(asyncio.get_running_loop().add_reader, self._bell.descriptor, self._hear)
        self._idle_rings = 0 if self._bell is not None else _MAX_IDLE_RINGS

    def has_just_answered(self) -> bool:
        """Whether the loop has claimed after a ring a moment ago, so that a worker would only compete with it."""
        return (at := self.answered_at) is not None and monotonic() - at < _ANSWER_SECONDS

    def close(self, loop: asyncio.AbstractEventLoop) -> None:
        """Stop listening for good. Once the loop is closed, any thread may call this."""
        bell, self._bell, self._has_bell = self._bell, None, False
        if bell is not None:
            if not loop.is_closed():
                loop.remove_reader(bell.descriptor)
            bell.close()

    def _hear(self) -> None:
        assert self._bell is not None
        self._bell.clear()
        self._idle_rings += 1
        if self._idle_rings >= _MAX_IDLE_RINGS:
            asyncio.get_running_loop().remove_reader(self._bell.descriptor)
        self.claim_in_next_batch()

    # --- while all workers are busy -----------------------------------------------------------------------------------

    def work(self) -> None:
        """Claim in place of busy workers, on the calling thread, until the pool is told to stop."""
        pool_state, logged = self._pool_state, ""
        search = ShortSearch(self._database, pool_state.async_names, pool_state.stop_event.is_set)
        with self._database.reconnecting_until(pool_state.stop_event.is_set):
            while not pool_state.stop_event.wait(_CHECK_SECONDS):
                try:
                    while (worker := self._busy_worker()) is not None and self._claim_for(worker, search):
                        logged = ""
                except Exception as error:
                    if logged != (logged := str(error)):
                        trace = None if isinstance(error, StoreError) else error
                        logger.warning("cannot claim async tasks: %s", error, exc_info=trace)
        pool_state.engine.close()

    def _widest_worker(self) -> Worker | None:
        """Return a worker that accepts the most priorities."""
        widest, highest = None, -ANY_PRIORITY - 2
        for worker in cast("set[Worker]", self._pool_state.workers.copy()):
            if not worker.abandoned:
                if worker.max_priority is None:
                    return worker
                if worker.max_priority > highest:
                    widest, highest = worker, worker.max_priority
        return widest

    def _busy_worker(self) -> Worker | None:
        """Return the worker that accepts the most priorities, unless a worker like it is free to claim."""
        pool_state, widest = self._pool_state, self._widest_worker()
        if widest is None or pool_state.stop_event.is_set() or pool_state.outage.error:
            return None
        if pool_state.backoff is not None and pool_state.backoff.remaining() > 0:
            return None
        return (
            None
            if any(each.is_free_for(widest.max_priority) for each in pool_state.workers.copy())
            else widest
        )

    def _claim_for(self, worker: Worker, search: ShortSearch) -> bool:
        """Claim one async run, passing any synchronous ones. Return whether there was one, and a slot for it."""
        if not self._runs.slots.reserve_free(1):
            return False
        task = None
        try:
            # Even with no run to choose from, the claim makes the sleeping runs pending that are due.
            request = replace(worker.request, only=search.find(worker.request))
            with worker.claim_lock:
                if (task := self._pool_state.engine.claim_next(request)) is not None:
                    self._runs.start_all([task], worker)
        except CommitUnknown:
            worker.note_unknown_claim()
            raise
        finally:
            if task is None:
                self._runs.slots.release()
        return task is not None


class _Batch:
    """One batch of claims among the writes of a loop. Another one follows while runs are left."""

    def __init__(self, claims: AsyncClaims, worker: Worker, loop: asyncio.AbstractEventLoop) -> None:
        self._claims, self._worker, self._loop = claims, worker, loop
        self._version, self._has_more = claims_version.value, False

    def requests(self) -> list[WriteRequest[Any]]:
        requests, self._has_more = self._claims.reserve(self._worker)
        return requests

    def receive(self, requests: list[WriteRequest[Any]]) -> None:
        self._claims.start(requests, self._worker, self._version)
        if self._has_more and requests[-1].error is None:
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._claims.claim_in_next_batch)
