"""The periodic jobs that keep failing, and the processes in which nearly every attempt fails."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from dura.base.clock import add_seconds
from dura.base.states import State
from dura.base.system.processes import process_presence
from dura.db.connection import Row
from dura.db.reading import ReadTransaction
from dura.records import PoolRow, WorkerRow
from dura.records.pools import living
from dura.records.process_faults import FailingJob, FailingProcess
from dura.store.pools import SILENT_SECONDS
from dura.store.queries.recent import error_of, latest_failures, latest_tasks
from dura.store.queries.rows import json_of, moment_of
from dura.store.series import HOUR

_SAMPLE: Final = 2_000
_FAILURES: Final = 10
_TASKS: Final = 5
"""A process is reported only if it has failed `_FAILURES` attempts of at least `_TASKS` different tasks,
while the other processes have completed at least `_TASKS` tasks."""


def failing_jobs(tx: ReadTransaction) -> tuple[FailingJob, ...]:
    """Return the periodic jobs that living processes report as failing."""
    rows = tx.rows(
        "SELECT name, host, pid, began_at, error FROM dura_failing_jobs WHERE seen_at >= ? "
        "ORDER BY reporter, position",
        (add_seconds(tx.now, -SILENT_SECONDS),),
    )
    return tuple(
        FailingJob(name=name, host=host, pid=pid, since=moment_of(began_at), error=json_of(error))
        for name, host, pid, began_at, error in rows
        if process_presence(host, pid) != "gone"
    )


def failing_processes(
    tx: ReadTransaction, pools: Sequence[PoolRow], workers: Sequence[WorkerRow]
) -> tuple[FailingProcess, ...]:
    """Return the living processes in which nearly every attempt fails while others complete the same work.

    No query runs unless there are several pools and enough recent failures.
    """
    pool_of: dict[str, PoolRow | None] = {}
    for each in living(pools):
        # If the application has given one worker id to several pools, the id does not identify a process.
        pool_of |= {worker: None if worker in pool_of else each for worker in each.worker_ids}
    failures = sum(each.failed for each in workers if each.worker_id in pool_of)
    if len(living(pools)) < 2 or failures < _FAILURES:
        return ()
    ends: defaultdict[tuple[str, int], list[Row]] = defaultdict(list)
    for row in _latest_ends(tx):
        pool, at = pool_of.get(row["worker"]), moment_of(row["at"])
        if pool and at and at >= (pool.started_at or at):
            ends[pool.host, pool.pid].append(row)
    streaks = {process: streak for process, rows in ends.items() if (streak := _streak(rows))}
    sound = [row for process, rows in ends.items() if process not in streaks for row in rows]
    found = []
    for (host, pid), streak in sorted(streaks.items()):
        failed, since = [row for row in streak if row["failed"]], str(streak[-1]["at"])
        work = set(map(_work, failed))
        others = [row for row in sound if str(row["at"]) >= since and _work(row) in work]
        done = [_work(row) for row in others if not row["failed"]]
        shared = set(done)
        tasks = [row["task_id"] for row in failed if _work(row) in shared]
        others_complete = len(done) >= max(_TASKS, 0.8 * len(others))
        if others_complete and len(tasks) >= _FAILURES and len(set(tasks)) >= _TASKS:
            found.append(
                FailingProcess(
                    host=host,
                    pid=pid,
                    since=moment_of(since),
                    failed=len(failed),
                    completed=len(streak) - len(failed),
                    completed_by_others=len(done),
                    error=error_of(tx, "r.run_id = ?", failed[0]["run_id"]),
                )
            )
    return tuple(found)


def _latest_ends(tx: ReadTransaction) -> list[Row]:
    """Return the failed attempts and the completed tasks of the last hour, the latest first.

    If either query reaches its limit, only the time that both queries cover is returned.
    """
    of_run = "1 AS failed, r.failed_at AS at, r.run_id, r.task_id, r.queue, r.claimed_by AS worker"
    name = "(SELECT t.task_name FROM tasks t WHERE t.task_id = r.task_id) AS task_name"
    of_task = "0 AS failed, t.terminal_at AS at, t.queue, t.task_name"
    worker = "(SELECT r.claimed_by FROM runs r WHERE r.run_id = t.last_attempt_run) AS worker"
    values = {"since": add_seconds(tx.now, -HOUR), "limit": _SAMPLE}
    failed = tx.rows(latest_failures(f"{of_run}, {name}"), values)
    completed = tx.rows(latest_tasks(f"{of_task}, {worker}", State.COMPLETED), values)
    cut = max((str(rows[-1]["at"]) for rows in (failed, completed) if len(rows) == _SAMPLE), default="")
    ends = [row for row in completed + failed if str(row["at"]) > cut and not tx.truncated]
    return sorted(ends, key=lambda row: str(row["at"]), reverse=True)


def _streak(ends: list[Row]) -> list[Row]:
    """Return the longest stretch of a process's latest results in which nine in ten are failures.

    The search stops once the completions exceed that share by three.
    """
    completed = length = 0
    for count, row in enumerate(ends, 1):
        completed += not row["failed"]
        if completed > 2 + count // 10:
            break
        if row["failed"] and count >= _FAILURES and completed <= count // 10:
            length = count
    return ends[:length]


def _work(row: Row) -> tuple[str, str]:
    return row["queue"], row["task_name"]
