"""Stops a pool once nothing is due or running, for `dura worker --burst`.

The check reads one snapshot of the store, and does not ask the workers. A run is either due or claimed there,
so none is missed on its way to a thread, an event loop or another process.

The pool waits for its own runs, and for those of dead pools, which it is about to take over. It does not wait
for living pools, or each start from cron would stay for as long as the longest job of an earlier one.
"""

from typing import Final

from dura.db.concurrency.pool_ids import pool_number
from dura.db.connection import Connection
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.settle_and_claim import anything_due, busy_workers
from dura.workers.background.job_runner import JobFunction
from dura.workers.pool_state import PoolState
from dura.workers.worker import process_prefix

_CHECK_SECONDS: Final = 0.25

_MAX_RETRY_SECONDS: Final = 0.01
"""A scheduler that asks for its next turn within this time has more to spawn, or has found the store locked."""


class Burst:
    """Takes the place of a pool's scheduler job, so that due schedules spawn their tasks before each check."""

    def __init__(self, pool_state: PoolState, serve_schedules: JobFunction) -> None:
        self._pool_state, self._serve_schedules = pool_state, serve_schedules
        self._database = pool_state.engine.database
        queues = None if pool_state.queues is None else tuple(pool_state.queues)
        self._request = ClaimRequest(worker_id="", lease_seconds=0, queues=queues, max_priority=None)
        self._was_idle = False

    def turn(self) -> float:
        """Serve the schedules, and stop the pool if it is idle for the second time in a row.

        One time is too few, because the end of the last task may have released a held due time.
        """
        left = self._serve_schedules()
        pause = _CHECK_SECONDS if left is None else min(left, _CHECK_SECONDS)
        is_idle = pause > _MAX_RETRY_SECONDS and not self._has_work()
        if is_idle and self._was_idle:
            self._pool_state.stop()
        self._was_idle = is_idle
        return pause

    def _has_work(self) -> bool:
        own, now = tuple(map(process_prefix, self._pool_state.pids)), self._database.now()

        def read(connection: Connection) -> tuple[bool, list[str]]:
            return anything_due(connection, now, self._request), busy_workers(connection)

        is_due, workers = self._database.read(read)
        if is_due or not own or any(worker.startswith(own) for worker in workers):
            return True
        return not all(self._database.living(set(filter(None, map(pool_number, workers)))).values())
