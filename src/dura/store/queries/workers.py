"""Lists the store's workers with their recent activity.

The list has the workers of registered pools, and any other worker that holds a lease or that completed,
failed or lost a run in the last hour.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final

from dura.base.clock import add_seconds
from dura.base.states import State
from dura.db.reading import ReadTransaction
from dura.records import Lease, LostRun, PoolRow, WorkerRow
from dura.records.pools import living
from dura.store.queries.pools import pools
from dura.store.queries.presence import presences
from dura.store.queries.recent import attempts_failed_by, tasks_ended_by
from dura.store.queries.rows import moment_of
from dura.store.queries.runs import MAX_LEASES, all_leases, lost_runs
from dura.store.queries.stale_runs import with_stale_runs

_SAMPLE: Final = 2_000
"""Maximum number of completed tasks, failed attempts and lost runs that are read."""

_HOLDING: Final = 5
"""Maximum number of leases that are shown of one worker."""

_WORKER_OF_TASK: Final = "(SELECT r.claimed_by FROM runs r WHERE r.run_id = t.last_attempt_run)"


def workers(tx: ReadTransaction) -> tuple[WorkerRow, ...]:
    """Return workers by id, with the tasks that they completed and the attempts that failed in the last hour."""
    since = add_seconds(tx.now, -3_600)
    held = all_leases(tx)
    completed, more_completed = tasks_ended_by(
        tx, _WORKER_OF_TASK, State.COMPLETED, since=since, limit=_SAMPLE
    )
    failed, more_failed = attempts_failed_by(tx, "r.claimed_by", since=since, limit=_SAMPLE)
    lost = lost_runs(tx, since, _SAMPLE)

    held_by: defaultdict[str, list[Lease]] = defaultdict(list)
    seen: defaultdict[str, list[datetime | None]] = defaultdict(list)
    for lease in held:
        held_by[lease.worker_id].append(lease)
        seen[lease.worker_id].append(lease.held_since)
    lost_by: defaultdict[str, list[LostRun]] = defaultdict(list)
    for run in lost:
        lost_by[run.loss.worker_id].append(run)
        # List this worker too. It was active before it lost the run, but the time is unknown.
        seen[run.loss.worker_id].append(None)
    counts: list[dict[str, int]] = []
    rates: defaultdict[str, float] = defaultdict(float)
    for ended in (completed, failed):
        by_worker = {each.key: each for each in ended if each.key is not None}
        for worker_id, each in by_worker.items():
            seen[worker_id] += (moment_of(each.first_at), moment_of(each.last_at))
            rates[worker_id] += each.per_minute
        counts.append({worker_id: each.total for worker_id, each in by_worker.items()})

    for pool in _current(pools(tx)):
        for worker_id in pool.worker_ids:
            seen.setdefault(worker_id, [])

    present = presences(tx, seen)
    sampled = tx.truncated or more_completed or more_failed or len(lost) == _SAMPLE
    leases_capped = tx.truncated or len(held) == MAX_LEASES
    found = tuple(
        WorkerRow(
            worker_id=worker_id,
            presence=present[worker_id],
            leases=len(held_by[worker_id]),
            leases_capped=leases_capped,
            holding=tuple(sorted(held_by[worker_id], key=_is_waiting)[:_HOLDING]),
            lost=tuple(lost_by[worker_id]),
            completed=counts[0].get(worker_id, 0),
            failed=counts[1].get(worker_id, 0),
            per_minute=rates[worker_id],
            first_seen=None if sampled or leases_capped else min(filter(None, seen[worker_id]), default=None),
            last_seen=max(filter(None, seen[worker_id]), default=None),
            sampled=sampled,
        )
        for worker_id in sorted(seen)
    )
    return with_stale_runs(tx, found)


def _is_waiting(lease: Lease) -> bool:
    return lease.awaited_task is not None


def _current(registered: Sequence[PoolRow]) -> Iterator[PoolRow]:
    """Yield the living pools, and the newest ended pool for each set of queues that no living pool has."""
    running = living(registered)
    yield from running
    served = {pool.queues for pool in running}
    for pool in registered:
        if pool.queues not in served and None not in served:
            served.add(pool.queues)
            yield pool
