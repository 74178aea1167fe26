"""Tells the monitor which worker threads still execute a run whose claim they lost, and when they finish.

Nothing can interrupt such a "stale" thread, and the run's row belongs to the next holder by then, so the
thread is reported separately. Nothing is written as long as no claim is lost.
"""

from __future__ import annotations

import json
from functools import partial

from dura.db.backend import PATIENCE
from dura.store.current import CurrentClaim
from dura.store.pools import StaleThread, ended_claims, report_stale
from dura.workers.stacks import stack_of
from dura.workers.worker import WorkerOptions


class StaleWatch:
    """Finds and reports the worker threads of one pool that still execute a run after losing its claim."""

    def __init__(self, options: WorkerOptions) -> None:
        self._options = options
        self._database = options.engine.database
        self._seen: set[CurrentClaim] = set()
        self._slow: dict[CurrentClaim, str] = {}
        """The worker id of each claim that was executing at both of the last two calls of `report_changes`."""
        self._reported: set[CurrentClaim] = set()

    def report_changes(self) -> None:
        """Record the threads that have lost their claims, or have since left those runs, since the last call.

        Raises:
            StoreError: The store cannot be read or written. The next call catches up.
        """
        workers = {id(worker.task): worker.worker_id for worker in self._options.workers.copy()}
        executing = {claim for claim in self._options.executing.copy() if id(claim.task) in workers}
        slow = {claim: workers[id(claim.task)] for claim in executing & self._seen}
        watched, ended = self._slow | slow, {}
        if tasks := [claim.task for claim in watched.keys() - self._reported]:
            ended = {
                id(task): taken for task, taken in self._database.read(partial(ended_claims, tasks=tasks))
            }
        stale = self._reported | {claim for claim in watched if id(claim.task) in ended}
        entries = {watched[claim]: StaleThread(left_run=claim.task.run_id) for claim in stale - executing}
        for claim in (stale & executing) - self._reported:
            entries[watched[claim]] = self._entry(claim, was_taken=ended[id(claim.task)])
        if entries:
            self._database.write(partial(report_stale, threads=entries), patience=PATIENCE)
        self._seen, self._slow, self._reported = executing, slow, stale & executing

    def _entry(self, claim: CurrentClaim, *, was_taken: bool) -> StaleThread:
        steps = (name for name, step in claim.steps.copy().items() if not step.has_returned)
        return StaleThread(
            task_id=claim.task.task_id,
            task_name=claim.task.name,
            was_taken=int(was_taken),
            step_name=next(steps, claim.notes.in_checkpoint),
            stack=json.dumps(stack_of(claim.thread, None, self._options.packages)),
        )
