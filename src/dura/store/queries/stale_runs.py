"""Finds stale runs: runs that a living worker no longer holds, but may still be executing.

A pool normally reports its stale runs. A frozen pool and a plain loop around `claim_task` do not. So if a
worker has lost a run and has done nothing since, it is presumed to be executing that run for as long as the
run is pending or running.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from dura.base.states import State
from dura.db.connection import Row
from dura.db.pool_numbers import pool_number
from dura.db.reading import ReadTransaction
from dura.records import PoolRow, WorkerRow
from dura.records.pools import StaleRun, living
from dura.store.queries.pools import pools, renewing_workers, stack_in
from dura.store.queries.rows import json_of, moment_of


def with_stale_runs(tx: ReadTransaction, workers: Sequence[WorkerRow]) -> tuple[WorkerRow, ...]:
    """Return the workers with `stale` set to the run that each no longer holds but may still be executing."""
    reports = {row["worker_id"]: row for row in tx.rows("SELECT * FROM dura_stale_runs")}
    pool_of = {worker: pool for pool in living(pools(tx)) for worker in pool.worker_ids}
    found = {
        each.worker_id: run
        for each in workers
        if (run := _stale_run(tx, each, pool_of.get(each.worker_id), reports.get(each.worker_id)))
    }
    found |= {worker: replace(found[worker], renews=True) for worker in renewing_workers(tx, found.keys())}
    return tuple(replace(each, stale=found.get(each.worker_id)) if found else each for each in workers)


def _stale_run(
    tx: ReadTransaction, worker: WorkerRow, pool: PoolRow | None, report: Row | None
) -> StaleRun | None:
    # Ignore a report from before the pool started, since an earlier process may have had the same worker id.
    if report and pool and tx.age(moment_of(report["noted_at"])) <= tx.age(pool.started_at):
        if report["task_id"] is not None:
            return StaleRun(
                task_id=report["task_id"],
                name=report["task_name"],
                was_taken=bool(report["was_taken"]),
                is_reported=True,
                step_name=report["step_name"],
                stack=stack_in(json_of(report["stack"])),
            )
        if worker.lost and worker.lost[0].run_id == report["left_run"]:
            return None
    return (
        _presumed(tx, worker, pool)
        if worker.lost and worker.presence == "alive" and not worker.leases
        else None
    )


def _presumed(tx: ReadTransaction, worker: WorkerRow, pool: PoolRow | None) -> StaleRun | None:
    run = worker.lost[0]
    has_moved_on = worker.last_seen and tx.age(worker.last_seen) < tx.age(run.loss.at)
    if has_moved_on or (pool and run.name in pool.async_names):
        return None
    row = tx.first("SELECT state, started_at FROM runs WHERE run_id = ?", (run.run_id,))
    if row is None or row["state"] not in (State.PENDING, State.RUNNING):
        return None
    is_newer = pool and tx.age(pool.started_at) < tx.age(moment_of(row["started_at"]))
    if is_newer and not pool_number(worker.worker_id):
        return None
    return StaleRun(task_id=run.task_id, name=run.name, was_taken=True)
