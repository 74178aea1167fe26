"""Lists the store's workers with their recent activity.

The list has the workers of registered pools, and any other worker that holds a lease or that completed,
failed or lost a run in the last hour.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dura.base.clock import add_seconds
from dura.base.states import State
from dura.db.reading import ReadTransaction
from dura.records import PoolRow, WorkerRow
from dura.records.pools import living
from dura.store.queries.pools import pools
from dura.store.queries.presence import presences
from dura.store.queries.recent import ended_by, latest_failures, latest_tasks
from dura.store.queries.rows import grouped, moment_of
from dura.store.queries.runs import MAX_LEASES, all_leases, lost_runs
from dura.store.queries.stale_runs import with_stale_runs
from dura.store.series import HOUR

_SAMPLE: Final = 2_000
"""Maximum number of completed tasks, failed attempts and lost runs that are read."""

_HOLDING: Final = 5
"""Maximum number of leases that are shown of one worker."""

_COMPLETED: Final = latest_tasks(
    "(SELECT r.claimed_by FROM runs r WHERE r.run_id = t.last_attempt_run) AS key, t.terminal_at AS at",
    State.COMPLETED,
)
_FAILED: Final = latest_failures("r.claimed_by AS key, r.failed_at AS at")


def workers(tx: ReadTransaction) -> tuple[WorkerRow, ...]:
    """Return workers by id, with the tasks that they completed and the attempts that failed in the last hour."""
    since = add_seconds(tx.now, -HOUR)
    held = grouped(all_leases(tx), lambda lease: lease.worker_id)
    completed, more_completed = ended_by(tx, _COMPLETED, since, _SAMPLE)
    failed, more_failed = ended_by(tx, _FAILED, since, _SAMPLE)
    lost = grouped(lost_runs(tx, since, _SAMPLE), lambda run: run.loss.worker_id)
    registered = (worker_id for pool in _current(pools(tx)) for worker_id in pool.worker_ids)
    present = presences(tx, {*held, *lost, *completed, *failed, *registered})
    sampled = tx.truncated or more_completed or more_failed or sum(map(len, lost.values())) == _SAMPLE
    leases_capped = tx.truncated or sum(map(len, held.values())) == MAX_LEASES
    found = []
    for worker_id, presence in sorted(present.items()):
        ends = [each[worker_id] for each in (completed, failed) if worker_id in each]
        seen = [lease.held_since for lease in held[worker_id]]
        seen += [moment_of(at) for each in ends for at in (each.first_at, each.last_at)]
        found.append(
            WorkerRow(
                worker_id=worker_id,
                presence=presence,
                leases=len(held[worker_id]),
                leases_capped=leases_capped,
                holding=tuple(sorted(held[worker_id], key=lambda each: bool(each.awaited_task))[:_HOLDING]),
                lost=tuple(lost[worker_id]),
                completed=completed[worker_id].total if worker_id in completed else 0,
                failed=failed[worker_id].total if worker_id in failed else 0,
                per_minute=sum((each.per_minute for each in ends), 0.0),
                first_seen=None if sampled or leases_capped else min(filter(None, seen), default=None),
                last_seen=max(filter(None, seen), default=None),
                sampled=sampled,
            )
        )
    return with_stale_runs(tx, found)


def _current(registered: Sequence[PoolRow]) -> Iterator[PoolRow]:
    """Yield the living pools, and the newest ended pool for each set of queues that no living pool has."""
    running = living(registered)
    yield from running
    served = {pool.queues for pool in running}
    for pool in registered:
        if pool.queues not in served and None not in served:
            served.add(pool.queues)
            yield pool
