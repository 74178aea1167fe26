"""Counts tasks by queue, name and state, and measures each queue's ready work and throughput.

The store's counters make this equally cheap at any size.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from datetime import datetime
from itertools import takewhile
from typing import Final

from dura.base.clock import add_seconds
from dura.base.states import TERMINAL, State
from dura.db.counts import COUNTERS
from dura.db.marks import STORED_MARK, Mark
from dura.db.reading import LAST_ROWID, ReadTransaction
from dura.records import CountRow, PausedQueue, PoolRow, QueueLimit, QueueRow, WorkerRow
from dura.records.pools import living
from dura.records.rows import strangers
from dura.store.lookup import SLOTS_IN_USE
from dura.store.queries.recent import RATE_SECONDS, ended_by, latest_tasks, rate_of, rate_period
from dura.store.queries.rows import distinct, grouped, moment_of, name_of

_MAX_PRIORITIES: Final = 1_000
"""Maximum number of priorities, over all queues, whose oldest pending run is looked up."""

_SAMPLE: Final = 2_000
"""Maximum number of rows read of each kind: new tasks, ended tasks of one state, and due sleeping runs."""

_ENDED: Final = [latest_tasks("t.queue AS key, t.terminal_at AS at", state) for state in TERMINAL]


def counts(tx: ReadTransaction) -> tuple[CountRow, ...]:
    """Count tasks by queue, name and state, in that order."""
    return tuple(
        CountRow(queue=queue, name=name, state=state, count=count)
        for queue, name, state, count in sorted(map(tuple, tx.rows(COUNTERS)))
        if count > 0
    )


def ready(tx: ReadTransaction, known: tuple[CountRow, ...]) -> int:
    """Count the runs that can be claimed now, which are the pending runs and the sleeping runs that are due.

    `known` is the result of `counts`.
    """
    pending = sum(row.count for row in known if row.state == State.PENDING)
    return pending + tx.count(
        "SELECT COUNT(*) FROM runs WHERE state = 'sleeping' AND available_at <= ?", (tx.now,)
    )


def oldest_due(tx: ReadTransaction) -> datetime | None:
    """Return when the longest-waiting claimable run became claimable; None if there is none."""
    waiting = [*_oldest_pending(tx), *_due_sleepers(tx, 1)]
    return min((moment for _, moment in waiting if moment is not None), default=None)


def _oldest_pending(tx: ReadTransaction) -> list[tuple[str, datetime | None]]:
    """Return the queue and due time of the oldest pending run for each combination of queue and priority."""
    oldest: list[tuple[str, datetime | None]] = []
    below = [
        (queue, math.inf) for queue in distinct(tx, "queue", "runs WHERE state = 'pending'", _MAX_PRIORITIES)
    ]
    while rows := tx.rows_for_each(
        """
        SELECT queue, priority, available_at FROM runs WHERE state = 'pending' AND queue = ? AND priority < ?
        ORDER BY priority DESC, available_at LIMIT 1
        """,
        below[: _MAX_PRIORITIES - len(oldest)],
    ):
        oldest += [(name_of(row["queue"]), moment_of(row["available_at"])) for row in rows]
        below = [(row["queue"], row["priority"]) for row in rows]
    return oldest


def _due_sleepers(tx: ReadTransaction, limit: int) -> list[tuple[str, datetime | None]]:
    """Return the queue and due time of the sleeping runs that have been due for longest."""
    rows = tx.rows(
        "SELECT queue, available_at FROM runs WHERE state = 'sleeping' AND available_at <= ? "
        "ORDER BY available_at LIMIT ?",
        (tx.now, limit),
    )
    return [(name_of(row["queue"]), moment_of(row["available_at"])) for row in rows]


def queues(
    tx: ReadTransaction, known: tuple[CountRow, ...], pools: Sequence[PoolRow], workers: Sequence[WorkerRow]
) -> tuple[QueueRow, ...]:
    """Return a summary of each queue, sorted by name. `known` is the result of `counts`."""
    tasks = Counter[tuple[str, str]]()
    for row in known:
        tasks[row.queue, row.state] += row.count
    unserved = _unserved(known, pools, workers)
    sleepers = _due_sleepers(tx, _SAMPLE)
    due = Counter(queue for queue, _ in sleepers)
    waiting = grouped([*_oldest_pending(tx), *sleepers], lambda run: run[0])
    ready_capped = tx.truncated or len(sleepers) == _SAMPLE
    spawned, since = _spawned_per_minute(tx), add_seconds(tx.now, -RATE_SECONDS)
    ended = [ended_by(tx, latest, since, _SAMPLE)[0] for latest in _ENDED]
    pauses, limits, _ = restrictions(tx)
    paused = {each.queue: each for each in pauses}
    concurrency = {each.queue: each.concurrency for each in limits}
    return tuple(
        QueueRow(
            queue=name,
            **{state.value: tasks[name, state] for state in State},
            ready=tasks[name, State.PENDING] + due[name],
            ready_capped=ready_capped,
            oldest_due=min((at for _, at in waiting[name] if at), default=None),
            in_per_minute=spawned.get(name, 0.0),
            out_per_minute=sum((each[name].per_minute for each in ended if name in each), 0.0),
            paused_at=paused[name].at if name in paused else None,
            paused_by=paused[name].by if name in paused else None,
            concurrency=concurrency.get(name),
            unserved=name in unserved,
        )
        for name in sorted({*(queue for queue, _ in tasks), *waiting, *paused, *concurrency}, key=str)
    )


def _unserved(
    known: tuple[CountRow, ...], pools: Sequence[PoolRow], workers: Sequence[WorkerRow]
) -> set[str]:
    """Return the queues that have waiting tasks, none of which a living worker can take."""
    # A worker that has not registered may serve any queue, and leaves no trace before its first claim.
    if strangers(workers, pools) or not (pools or workers):
        return set()
    waiting = [row for row in known if row.state in (State.PENDING, State.SLEEPING)]
    alive = living(pools)
    served = {
        row.queue
        for row in waiting
        for pool in alive
        if pool.serves(row.queue) and row.name in pool.task_names
    }
    return {row.queue for row in waiting} - served


def restrictions(tx: ReadTransaction) -> tuple[tuple[PausedQueue, ...], tuple[QueueLimit, ...], Mark | None]:
    """Return the settings that keep workers from claiming tasks.

    Returns:
        The paused queues and the queues with a concurrency limit, both sorted by name, and the `Mark` that
            copying the store has left, if any.
    """
    rows = tx.rows("SELECT * FROM dura_queues ORDER BY queue")
    paused = tuple(
        PausedQueue(
            queue=row["queue"],
            at=moment_of(row["paused_at"]),
            by=row["paused_by"],
            reason=row["pause_reason"],
        )
        for row in rows
        if row["paused_at"] is not None
    )
    limits = tuple(
        QueueLimit(
            queue=row["queue"],
            concurrency=row["concurrency"],
            running=tx.count(SLOTS_IN_USE, (row["queue"],)),
        )
        for row in rows
        if row["concurrency"] is not None
    )
    mark = tx.first(STORED_MARK)
    return paused, limits, None if mark is None else Mark.parse(mark["value"])


def _spawned_per_minute(tx: ReadTransaction) -> dict[str, float]:
    since, oldest = add_seconds(tx.now, -RATE_SECONDS), tx.now
    minute = add_seconds(tx.now, -60)
    spawned, last_minute = Counter[str](), Counter[str]()
    newest = tx.scan(
        "SELECT queue, enqueue_at FROM tasks WHERE rowid < ? ORDER BY rowid DESC LIMIT ?",
        (LAST_ROWID, _SAMPLE),
    )
    with closing(newest) as rows:
        for row in takewhile(lambda row: row["enqueue_at"] >= since, rows):
            spawned[row["queue"]] += 1
            last_minute[row["queue"]] += row["enqueue_at"] > minute
            oldest = min(oldest, row["enqueue_at"])
    period = rate_period(tx, oldest, sampled=spawned.total() == _SAMPLE)
    return {queue: rate_of(count, period, last_minute[queue]) for queue, count in spawned.items()}
