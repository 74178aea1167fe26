"""Why no worker has taken a task that is due."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from dura.db.reading import ReadTransaction
from dura.records import Cause, CountRow, DeferredTasks, Lease, PoolRow, QueueRow, Reason, WorkerRow
from dura.records.pools import MAX_WAITING_ASYNC_TASKS, MAX_WAITING_THREADS, last_to_end, taking_tasks
from dura.records.reasons import LATE_SECONDS, LONG_WAIT_SECONDS
from dura.records.rows import strangers
from dura.store.queries.rows import grouped
from dura.store.queries.why.chains import TROUBLE, Wait, rank
from dura.store.queries.why.running import RunningTasks


class Surroundings(NamedTuple):
    """The parts of a snapshot that are needed to explain why tasks are waiting."""

    counts: Sequence[CountRow]
    queues: Sequence[QueueRow]
    pools: Sequence[PoolRow]
    workers: Sequence[WorkerRow]
    deferred: Sequence[DeferredTasks]


class ReadyTasks:
    """Explains why due tasks have not been claimed, for example because of a pause or busy workers.

    An unregistered worker may serve any queue and know any task name. So while such a worker may be alive, no
    task is reported as lacking a pool.
    """

    def __init__(
        self,
        tx: ReadTransaction,
        around: Surroundings,
        running: RunningTasks,
        held: Sequence[tuple[Lease, Wait]],
    ) -> None:
        self._tx, self._running = tx, running
        self._queues = {queue.queue: queue for queue in around.queues}
        self._pools = around.pools
        self._living = taking_tasks(around.pools)
        self._strangers = strangers(around.workers, around.pools)
        self._dead = {each.worker_id for each in around.workers if each.presence == "gone"}
        self._active = {
            each.worker_id
            for each in around.workers
            if each.last_seen and self._tx.age(each.last_seen) < LONG_WAIT_SECONDS
        }
        self._deferred = grouped(around.deferred, lambda each: each.name)
        lending = [lease for lease, _ in held if lease.awaited_task is not None]
        self._lending = grouped(lending, lambda lease: lease.worker_id)
        """The leases of the tasks that wait for other tasks, by worker. They occupy no worker and no slot."""
        self._lent_slots = Counter(lease.queue for lease in lending)
        self._awaited = {lease.awaited_task.task_id for lease in lending if lease.awaited_task}
        self._by_worker: defaultdict[str, list[Reason]] = defaultdict(list)
        self._by_queue: defaultdict[str, list[Reason]] = defaultdict(list)
        for lease, wait in held:
            if lease.awaited_task is None:
                self._by_worker[lease.worker_id].append(wait.reason)
                self._by_queue[lease.queue].append(wait.reason)
        reasons = {lease.task_id: wait.reason for lease, wait in held}
        for worker in around.workers:
            if worker.stale and worker.stale.task_id in reasons:
                self._by_worker[worker.worker_id].append(reasons[worker.stale.task_id])
        self._stale = {worker.worker_id for worker in around.workers if worker.stale}
        self._known: dict[tuple[str, str], Wait] = {}

    def unserved(self, queue: str, name: str) -> Reason | None:
        """Return why no worker could run tasks with this queue and name even if they were due, or None."""
        row = self._queues.get(queue)
        due = row.oldest_due if row else None
        reason = Reason(cause=Cause.NO_POOL, task_id="", name=name, queue=queue, since=due)
        serving = [pool for pool in self._living if pool.serves(queue)]
        is_known = any(name in pool.task_names for pool in serving)
        # A worker that does not know a name defers all tasks with that name. A deferral for incompatible data
        # (`unfit`) says nothing about the other tasks.
        groups = self._deferred.get(name, ())
        if groups and not is_known and not any(each.unfit for each in groups):
            return replace(reason, cause=Cause.CANNOT_RUN, count=groups[0].tasks)
        if self._strangers or not (self._pools or self._tx.age(due) >= LATE_SECONDS):
            return None
        if not serving:
            last = last_to_end(pool for pool in self._pools if pool.serves(queue))
            return replace(reason, subject=last.pool_id if last else "", count=len(self._living))
        if name and not is_known:
            return replace(reason, cause=Cause.CANNOT_RUN)
        return None

    def deferred(self, queue: str, name: str) -> Reason | None:
        """Return why workers keep deferring some tasks with this name, or None if they do not."""
        if not (groups := self._deferred.get(name)):
            return None
        tasks, note = sum(each.tasks for each in groups), groups[0].unfit or ""
        if note and len(groups) > 1:
            note = f"for example, {note}"
        return Reason(
            cause=Cause.CANNOT_RUN,
            task_id="",
            name=name,
            queue=queue,
            note=note,
            count=tasks,
            unfit_kind=groups[0].unfit_kind,
        )

    def wait_of(self, task_id: str, name: str, queue: str, since: datetime | None) -> Wait:
        """Return what a due task waits for. An empty `name` means any task of the queue."""
        if (queue, name) not in self._known:
            self._known[queue, name] = self._wait(queue, name)
        wait = self._known[queue, name]
        if wait.reason.cause is Cause.HELD_BACK and task_id in self._awaited:
            wait = Wait(replace(wait.reason, cause=Cause.READY, subject="", count=None))
        since = wait.reason.since if wait.reason.cause is Cause.PAUSED else since
        return Wait(replace(wait.reason, task_id=task_id, since=since), wait.others)

    def held_back(self) -> list[Reason]:
        """Return a reason for each task name of which a pool starts no more tasks, because too many are waiting."""
        found = {each.name: each for pool in self._living for each in self._held_back_by(pool).values()}
        return [found[name] for name in sorted(found)]

    def with_takeover(self, wait: Wait) -> Wait:
        """Change a dead worker's `LEASE_EXPIRED` to `WORKER_DIED` if the other workers are merely busy.

        They will take over the run once they are free. Any other wait is returned unchanged.
        """
        lost = wait.reason
        if lost.cause is not Cause.LEASE_EXPIRED or lost.subject not in self._dead:
            return wait
        rooms = [
            self._slots_of_pool(pool, lost.name)
            for pool in self._living
            if pool.serves(lost.queue) and lost.name in pool.task_names and lost.name not in pool.left_names
        ]
        moves = any(each.cause not in (*TROUBLE, Cause.LOOP) for _, taken in rooms for each in taken)
        if not moves or any(len(taken) < slots for slots, taken in rooms):
            return wait
        busy = sum(slots for slots, _ in rooms)
        return Wait(replace(lost, cause=Cause.WORKER_DIED, until=lost.since, count=busy))

    def _wait(self, queue: str, name: str) -> Wait:
        row = self._queues.get(queue)
        reason = Reason(cause=Cause.READY, task_id="", name=name, queue=queue)
        if row is None:
            return Wait(reason)
        if row.paused_at is not None:
            return Wait(replace(reason, cause=Cause.PAUSED, subject=row.paused_by or "", since=row.paused_at))
        if (unserved := self.unserved(queue, name)) is not None:
            return Wait(unserved)
        executing = row.running - self._lent_slots[queue]
        if row.concurrency is not None and executing >= row.concurrency:
            return _behind(
                replace(reason, cause=Cause.QUEUE_LIMIT, count=row.concurrency), self._by_queue[queue]
            )
        pools = [each for each in self._living if each.serves(queue) and name in ("", *each.task_names)]
        failing = [each for each in pools if name in each.left_names]
        pools = [each for each in pools if name not in each.left_names]
        if failing and not (pools or self._strangers):
            process, error = f"{failing[-1].host}:{failing[-1].pid}", failing[-1].serving_error or ""
            return Wait(replace(reason, cause=Cause.SERVING_FAILED, subject=process, note=error))
        bounds = [self._held_back_by(pool).get(name) for pool in pools]
        pools = [pool for pool, bound in zip(pools, bounds, strict=True) if bound is None]
        if bounds and (bound := bounds[0]) is not None and not (pools or self._strangers):
            return Wait(replace(bound, task_id="", queue=queue))
        rooms = [self._slots_of_pool(pool, name) for pool in pools]
        rooms += [(1, self._by_worker[worker.worker_id]) for worker in self._strangers]
        idle = sum(max(slots - len(taken), 0) for slots, taken in rooms)
        if rooms and not idle:
            busy = replace(reason, cause=Cause.WORKERS_BUSY, count=sum(slots for slots, _ in rooms))
            return _behind(busy, [each for _, taken in rooms for each in taken])
        ids = [
            *(worker for pool in pools for worker in pool.worker_ids),
            *(each.worker_id for each in self._strangers),
        ]
        moves = row.running or (row.out_per_minute and not self._active.isdisjoint(ids))
        stands = not moves and self._tx.age(row.oldest_due) >= LONG_WAIT_SECONDS
        if stands and all(self._tx.age(pool.started_at) >= LATE_SECONDS for pool in pools):
            free = max(idle - len(self._stale.intersection(ids)), 0)
            return Wait(replace(reason, cause=Cause.NOT_TAKEN, count=free if pools else None))
        return Wait(reason)

    def _held_back_by(self, pool: PoolRow) -> dict[str, Reason]:
        """Return the reasons by name for the tasks that a pool holds back, as `workers/lending.py` decides."""
        waiting = [lease for worker in pool.worker_ids for lease in self._lending.get(worker, ())]
        on_threads = [lease for lease in waiting if lease.name not in pool.async_names]
        on_loop = [lease for lease in waiting if lease.name in pool.async_names]
        return {
            lease.name: Reason(
                cause=Cause.HELD_BACK,
                task_id=lease.task_id,
                name=lease.name,
                queue=lease.queue,
                subject=lease.worker_id,
                count=len(leases),
            )
            for leases, most in ((on_threads, MAX_WAITING_THREADS), (on_loop, MAX_WAITING_ASYNC_TASKS))
            if len(leases) >= most
            for lease in leases
        }

    def _slots_of_pool(self, pool: PoolRow, name: str) -> tuple[int, list[Reason]]:
        """Return the pool's number of slots for tasks with this name, and the reasons of the tasks that fill them."""
        held = [each for worker in pool.worker_ids for each in self._by_worker[worker]]
        on_threads = [each for each in held if each.name not in pool.async_names]
        # Async tasks are claimed by the worker threads too, so they cannot start while all threads are busy.
        if name not in pool.async_names or len(on_threads) >= len(pool.worker_ids):
            return len(pool.worker_ids), on_threads
        on_loop = [each for each in held if each.name in pool.async_names]
        if self._running.is_blocked(pool):
            return len(on_loop), on_loop
        return pool.concurrency or 0, on_loop


def _behind(reason: Reason, running: Sequence[Reason]) -> Wait:
    """Return a wait for any of these running tasks to end. It points to the one that is most likely to end."""
    ranks: Mapping[str, int] = {
        each.task_id: rank(Cause.BLOCKED_LOOP if each.cause is Cause.LOOP else each.cause) for each in running
    }
    return Wait(reason, [min(ranks, key=ranks.__getitem__)] if ranks else [])
