"""Claims async runs while all worker threads execute synchronous tasks.

Usually a worker claims an async run, in the order of the queue, and hands it to the event loop. Async runs need no
thread, so they must not wait for one. When no worker is free, this thread claims them in a worker's name.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dura.base.log import logger_of
from dura.errors import CommitUnknown, StoreError
from dura.store.claim import ANY_PRIORITY
from dura.store.passing import ShortSearch
from dura.workers.aio.async_runs import AsyncRuns
from dura.workers.worker import Worker, WorkerOptions

logger = logger_of("dura.workers")

_CHECK_SECONDS: Final = 0.1
"""Seconds between two checks. They read the store only while no worker is free."""


class AsyncClaims:
    """Claims the async runs of one pool that its workers are too busy to claim."""

    def __init__(self, options: WorkerOptions, runs: AsyncRuns) -> None:
        self._options, self._runs = options, runs
        self._search = ShortSearch(options.engine.database, options.async_names, options.stop_event.is_set)

    def work(self) -> None:
        """Work on the calling thread until the pool is told to stop."""
        options, logged = self._options, ""
        with options.engine.database.reconnecting_until(options.stop_event.is_set):
            while not options.stop_event.wait(_CHECK_SECONDS):
                try:
                    while (worker := self._busy_worker()) is not None and self._claim_for(worker):
                        logged = ""
                except Exception as error:
                    if logged != (logged := str(error)):
                        trace = None if isinstance(error, StoreError) else error
                        logger.warning("cannot claim async tasks: %s", error, exc_info=trace)
        options.engine.close()

    def _busy_worker(self) -> Worker | None:
        """Return the worker that accepts the most priorities, unless a worker like it is free to claim."""
        options = self._options
        if options.stop_event.is_set() or options.outage.error:
            return None
        if options.backoff is not None and options.backoff.remaining() > 0:
            return None
        workers = [each for each in options.workers.copy() if each.has_place and not each.abandoned]
        widest = max(workers, key=_highest_priority, default=None)
        if widest is None or any(each.is_free_for(widest.max_priority) for each in workers):
            return None
        return widest

    def _claim_for(self, worker: Worker) -> bool:
        """Claim one async run and start it. Return whether there was one, and a slot for it."""
        if not self._runs.slots.reserve_free(1):
            return False
        task = None
        try:
            # Even with no run to choose from, the claim makes the sleeping runs pending that are due.
            request = replace(worker.request, only=self._search.find(worker.request))
            if worker.lender is not None and worker.lender.waiting:
                request = worker.lender.narrowed(request, self._options.async_names)
            with worker.claim_lock:
                if (task := self._options.engine.claim_next(request)) is not None:
                    self._runs.start_all([task], worker)
        except CommitUnknown:
            worker.note_unknown_claim()
            raise
        finally:
            if task is None:
                self._runs.slots.release()
        return task is not None


def _highest_priority(worker: Worker) -> int:
    return ANY_PRIORITY if worker.max_priority is None else worker.max_priority
