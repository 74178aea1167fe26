"""A discrete-event simulation of workers on a real store. Only the clock and the tasks' functions are simulated."""

import heapq
import json
import math
from collections import Counter
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial

from dura import ActionRefused, DurableEngine, RetryStrategy, WorkflowSuspended
from dura.base.ids import new_ids
from dura.engine import new_task
from dura.store.claims import fencing
from dura.store.claims.leases import renew_lease
from dura.store.scheduling import rate_limits
from dura.store.spawning.insert_tasks import insert_for_callers
from dura.store.steps.checkpoints import Holder
from dura.workers.background.periodic_jobs import Recorder
from dura.workers.leases import end_leases_of_dead_pools, prune_pools
from dura.workers.pool import SHUTDOWN_GRACE_SECONDS
from simulations.alarms.changes import UNCHANGED
from simulations.alarms.pools import Pools
from simulations.alarms.workloads import DAY, MINUTE

START = datetime(2026, 1, 5, 9, tzinfo=UTC)

_RESTART_SECONDS = 10
_MAX_ATTEMPTS = 5
_LONGEST_BACKOFF = 5 * MINUTE
_TIMED_OUT = "timed out"


@dataclass
class World:
    """Everything outside the store. Tasks are named by their labels."""

    now: float = 0.0
    agenda: list = field(default_factory=list)
    """A heap of (time, serial number, name of a method of `Simulation`, arguments)."""
    serial: int = 0
    idle: list = field(default_factory=list)
    claims: dict = field(default_factory=dict)
    """By worker."""
    arrived: dict = field(default_factory=dict)
    task_ids: dict = field(default_factory=dict)
    """Of the tasks that have been claimed."""
    steps_done: Counter = field(default_factory=Counter)
    interrupted: set = field(default_factory=set)
    """The tasks that a pool has given back at the end of its drain."""
    due_at: dict = field(default_factory=dict)
    """When a task that does not run joins, or has joined, the line for a worker, a key or a rate limit."""
    waited: dict = field(default_factory=dict)
    """The seconds that a task has spent in lines up to its latest claim."""
    awaited: set = field(default_factory=set)
    """The tasks that have begun to wait for their events."""
    doomed: set = field(default_factory=set)
    """The tasks that can never end."""
    completed_at: dict = field(default_factory=dict)
    failed: set = field(default_factory=set)
    cancelled: set = field(default_factory=set)
    deaths: int = 0
    """Of processes that were replaced."""
    repaired_at: float = math.inf
    """When the operator put right what the change had broken."""

    def time_in_line(self, label):
        return self.waited.get(label, 0) + max(self.now - self.due_at.get(label, math.inf), 0)

    def copy(self):
        return World(**{name: copy(value) for name, value in vars(self).items()})


class Simulation:
    """Runs the store at `path`. To continue from a copy of a store, pass the simulation that has made it."""

    def __init__(self, path, workload, history=None):
        self.world = history.world.copy() if history else World()
        self.engine = DurableEngine(path, clock=self.clock, synchronous="NORMAL")
        self.pools = Pools(self.engine, workload, history.pools.serving if history else ())
        self._workload = workload
        self._change = UNCHANGED
        self._lease = 2 * workload.tick
        self._recorder = Recorder(self.engine)
        if history is None:
            if workload.has_pools:
                self._start_pools()
            self._plan(0, "_tick")
            for arrival in workload.arrivals:
                self._plan(arrival.at, "_spawn", arrival)

    def clock(self):
        return START + timedelta(seconds=self.world.now)

    def apply(self, change):
        self._change = change
        for arrival in change.added:
            self._plan(arrival.at, "_spawn", arrival)
        if change.lost_pools:
            self._kill(change.lost_pools)
        if change.crash_every:
            self._crash()
        if change.stop_after is not None:
            self._plan(self.world.now + change.stop_after, "_deploy")
        if not self._workload.has_pools:
            self._plan(self.world.now + change.gap, "_start_pools")

    def run_until(self, end):
        world = self.world
        while True:
            self._claim_what_is_due()
            next_at = world.agenda[0][0]
            if world.idle and (due := self.engine.seconds_until_due()) is not None:
                next_at = min(next_at, world.now + max(due, 0) + 0.01)
            world.now = min(next_at, end)
            if next_at > end:
                return
            while world.agenda[0][0] <= world.now:
                _, _, method, arguments = heapq.heappop(world.agenda)
                getattr(self, method)(*arguments)

    def close(self):
        self.pools.close()
        self.engine.close()

    # --- what an operator can do ---

    def repair(self):
        """Take the change back. Tasks that it has added or hurt stay as they are."""
        if self._lacks_workers():
            self._start(self._workload.workers)
        self._change = UNCHANGED
        self.world.repaired_at = min(self.world.repaired_at, self.world.now)

    def add_workers(self):
        if self._lacks_workers():
            self.repair()
        else:
            self._start(self._workload.workers)

    def restart_worker_of(self, task_id):
        """Restart the pool that runs a task, or all pools if no task is named."""
        holders = {worker for worker, task in self.world.claims.items() if task.task_id == task_id}
        for pool in [each for each in self.pools.serving if task_id is None or holders & {*each.workers}]:
            self._stop(pool)
            self._plan(
                self.world.now + SHUTDOWN_GRACE_SECONDS + _RESTART_SECONDS, "_start", len(pool.workers)
            )

    def cancel(self, task_id):
        world = self.world
        self.engine.cancel_task(task_id, undo=False)
        world.cancelled |= {label for label, each in world.task_ids.items() if each == task_id}
        for worker in [worker for worker, task in world.claims.items() if task.task_id == task_id]:
            self._free(worker)

    def requeue_failed(self):
        world = self.world
        for label in sorted(world.failed):
            self.engine.requeue_task(world.task_ids[label])
            world.failed.remove(label)
            world.due_at[label] = world.now

    def wake(self, name):
        world = self.world
        for label, due_at in world.due_at.items():
            if due_at > world.now and world.arrived[label].job.name == name:
                with suppress(ActionRefused):  # It waits for a timer or an event.
                    self.engine.wake_task(world.task_ids[label])
                    world.due_at[label] = world.now

    def _plan(self, at, method, *arguments):
        self.world.serial += 1
        heapq.heappush(self.world.agenda, (at, self.world.serial, method, arguments))

    # --- pools ---

    def _lacks_workers(self):
        return bool(self._change.lost_pools) or self._change.gap == math.inf

    def _start_pools(self):
        """One pool has a single worker, and the other has the rest."""
        self._start(1)
        self._start(self._workload.workers - 1)

    def _start(self, size):
        self.world.idle += self.pools.start(size).workers
        prune_pools(self.engine.database, self.engine.database.now())

    def _deploy(self):
        for pool in self.pools.serving[:]:
            self._stop(pool)
        drain = SHUTDOWN_GRACE_SECONDS if self.world.claims else 0
        self._plan(self.world.now + drain + self._change.gap, "_start_pools")

    def _stop(self, pool):
        world = self.world
        self.pools.begin_drain(pool)
        world.idle = [worker for worker in world.idle if worker not in pool.workers]
        drain = SHUTDOWN_GRACE_SECONDS if world.claims.keys() & pool.workers else 0
        self._plan(world.now + drain, "_end_drain", pool, self.engine.database.now())

    def _end_drain(self, pool, began_at):
        world = self.world
        for task in [world.claims.pop(worker) for worker in pool.workers if worker in world.claims]:
            self.engine.give_back_run(run_id=task.run_id, claim_token=task.claim_token)
            world.interrupted.add(task.params)
            world.due_at[task.params] = world.now
        self.pools.end_drain(pool, began_at)

    def _kill(self, pools):
        world, before = self.world, self.pools.workers()
        self.pools.kill(pools)
        dead = {*before} - {*self.pools.workers()}
        world.idle = [worker for worker in world.idle if worker not in dead]
        for worker in world.claims.keys() & dead:
            world.due_at[world.claims.pop(worker).params] = world.now
        if self.pools.serving:
            end_leases_of_dead_pools(self.engine)
            prune_pools(self.engine.database, self.engine.database.now())

    def _crash(self):
        if not self._change.crash_every:
            return  # It has been repaired.
        self._kill(1)
        self.world.deaths += 1
        self._plan(self.world.now + _RESTART_SECONDS, "_start", self._workload.workers - 1)
        self._plan(self.world.now + self._change.crash_every, "_crash")

    def _tick(self):
        """What the main thread of a pool does."""
        self._plan(self.world.now + self._workload.tick, "_tick")
        if self.world.claims:
            self.engine.database.write(self._renew_leases)
        if self.world.idle or self.world.claims:
            self._recorder.turn()

    def _renew_leases(self, tx):
        for task in self.world.claims.values():
            renew_lease(tx, task.run_id, task.claim_token, self._lease)

    # --- tasks ---

    def _spawn(self, arrival):
        job = arrival.job
        task = new_task(
            new_ids(2),
            name=job.name,
            params=arrival.label,
            priority=job.priority,
            retry=RetryStrategy(
                kind="exponential", base_seconds=job.backoff, max_seconds=_LONGEST_BACKOFF, jitter_factor=0
            ),
            max_attempts=None if arrival.label == self._change.endless else _MAX_ATTEMPTS,
        )
        if job.waits_for == "key":
            task = task._replace(limit_key=f"{job.name}:{arrival.key}", limit_count=job.count)
        self.engine.database.write(insert_for_callers, [task])
        self.world.arrived[arrival.label] = arrival
        self.world.due_at[arrival.label] = self.world.now

    def _claim_what_is_due(self):
        world = self.world
        while world.idle and (
            task := self.engine.claim_task(worker_id=world.idle[0], timeout_secs=self._lease)
        ):
            arrival = world.arrived[task.params]
            world.waited[arrival.label] = world.time_in_line(arrival.label)
            world.due_at.pop(arrival.label, None)
            world.task_ids[arrival.label] = task.task_id
            if self._may_work(task, arrival):
                worker = world.idle.pop(0)
                world.claims[worker] = task
                self._begin_step(worker, task)

    def _begin_step(self, worker, task):
        """Begin the task's next step, or its whole function if it has no steps."""
        world, label = self.world, task.params
        arrival, done = world.arrived[label], world.steps_done[label]
        job, was_interrupted = arrival.job, label in world.interrupted
        # A real pool notes every slow step. To save writes, the others are known only by their claims.
        if job.steps or was_interrupted:
            step = {"name": f"part {done}" if job.steps else "", "since": self.engine.database.now()}
            activity = json.dumps({"claim": task.claim_token, "steps": [step]})
            self.engine.database.write(
                lambda tx: fencing.record_activity(tx, task.run_id, task.claim_token, activity)
            )
        if label == self._change.hangs and done == job.steps - 1 and not was_interrupted:
            world.doomed.add(label)
            return
        spread = arrival.draw(f"duration {task.attempt}").gauss(0, job.spread)
        seconds = job.seconds * math.exp(spread) * self._change_for(arrival).slowdown
        self._plan(world.now + seconds / max(job.steps, 1), "_end_step", worker, task)

    def _end_step(self, worker, task):
        world, label = self.world, task.params
        if world.claims.get(worker) is not task:
            return  # The worker has ended, or the task was cancelled.
        if steps := world.arrived[label].job.steps:
            self.engine.checkpoint(
                task_id=task.task_id,
                step_name=f"part {world.steps_done[label]}",
                fn=lambda: None,
                owner_run_id=task.run_id,
                claim_token=task.claim_token,
            )
            world.steps_done[label] += 1
        if world.steps_done[label] < steps:
            self._begin_step(worker, task)
        else:
            self._free(worker)
            self._finish(task)

    def _free(self, worker):
        del self.world.claims[worker]
        if worker in self.pools.workers():
            self.world.idle.append(worker)

    def _change_for(self, arrival):
        applies = arrival.job.name == self._change.target and self._episode_end(arrival) is not None
        return self._change if applies else UNCHANGED

    def _episode_end(self, arrival):
        """None if the task has arrived outside the episodes of the change."""
        start = self._workload.change_at
        return next(
            (start + to for since, to in self._change.episodes if since <= arrival.at - start < to), None
        )

    def _may_work(self, task, arrival):
        """Make the task's wait. Returns False if that has parked or failed the run."""
        job, now, due_at = arrival.job, self.world.now, self.world.due_at
        run = {"run_id": task.run_id, "task_id": task.task_id, "claim_token": task.claim_token}
        if job.waits_for == "timer" or (job.sleepers and arrival.draw("sleep").random() < job.sleepers):
            try:
                self.engine.sleep(**run, step_name="cool off", seconds=job.wait or 7 * DAY)
            except WorkflowSuspended:
                due_at[arrival.label] = now + (job.wait or 7 * DAY)
                return False
        elif job.waits_for == "event":
            self._expect_event(arrival)
            is_parked, outcome = self.engine.await_event(
                **run,
                step_name="confirmation",
                event_name=f"confirmed:{arrival.label}",
                timeout_secs=job.timeout,
                on_timeout=_TIMED_OUT,
            )
            if outcome == _TIMED_OUT and not job.has_fallback:
                self._fail(task, "TimeoutError", "no confirmation", retryable=False)
                return False
            if is_parked:
                due_at[arrival.label] = now + (job.timeout or math.inf)
            return not is_parked
        elif job.waits_for == "rate":
            start = partial(
                rate_limits.start_or_park,
                holder=Holder(run_id=task.run_id, token=task.claim_token),
                demand=rate_limits.Demand(job.name, job.count, job.per, 1),
                patience=0.0,
            )
            if self.engine.database.write(start).position is None:
                due_at[arrival.label] = now
                return False
        return True

    def _expect_event(self, arrival):
        world, job = self.world, arrival.job
        if arrival.label in world.awaited:
            return
        world.awaited.add(arrival.label)
        change = self._change_for(arrival)
        if arrival.draw("lost event").random() >= change.lost_events:
            delay = job.wait * arrival.draw("event").lognormvariate(0, job.tail)
            self._plan(world.now + min(delay, 0.8 * (job.timeout or math.inf)), "_emit", arrival.label)
        elif change.events_catch_up and (end := self._episode_end(arrival)) < math.inf:
            self._plan(max(end, world.now), "_emit", arrival.label)
        elif job.timeout is None:
            world.doomed.add(arrival.label)

    def _emit(self, label):
        self.engine.emit_event(event_name=f"confirmed:{label}")
        if label in self.world.due_at:
            self.world.due_at[label] = min(self.world.due_at[label], self.world.now)

    def _finish(self, task):
        world = self.world
        arrival = world.arrived[task.params]
        change, luck = self._change_for(arrival), arrival.draw(f"attempt {task.attempt}")
        is_flaky = luck.random() < arrival.job.flaky and task.attempt <= 2
        if arrival.label == change.endless:
            world.doomed.add(arrival.label)
            self._fail(task, "KeyError", "'currency'")
        elif arrival.draw("invalid").random() < change.failing_tasks:
            self._fail(task, "ValueError", "the request was rejected", retryable=False)
        elif is_flaky or luck.random() < change.failing_attempts:
            self._fail(task, "ConnectionError", "the service is unavailable")
        else:
            self.engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
            world.completed_at[arrival.label] = world.now
            world.doomed.discard(arrival.label)

    def _fail(self, task, kind, message, *, retryable=True):
        self.engine.fail_run(
            run_id=task.run_id,
            claim_token=task.claim_token,
            reason={"type": kind, "message": message},
            retryable=retryable,
        )
        if not retryable or (task.attempt >= _MAX_ATTEMPTS and task.params != self._change.endless):
            self.world.failed.add(task.params)
        else:
            backoff = self.world.arrived[task.params].job.backoff * 2 ** min(task.attempt - 1, 10)
            self.world.due_at[task.params] = self.world.now + min(backoff, _LONGEST_BACKOFF)
