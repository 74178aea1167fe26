"""Whether a running task makes progress."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache
from statistics import fmean, pstdev
from typing import Final

from dura.records import Cause, Lease, PoolRow, Reason
from dura.records.pools import BLOCKED_SECONDS
from dura.records.reasons import LATE_SECONDS
from dura.states import State
from dura.store.lifecycle.outcome_sql import IS_NO_WRITE
from dura.store.queries.presence import presences
from dura.store.queries.read_transaction import ReadTransaction, moment_of
from dura.store.queries.recent import ended_tasks
from dura.store.queries.why.chains import Wait
from dura.store.upkeep import series

SLOW_SECONDS: Final = 60.0
"""No step hangs before this time."""

_TIMES_THE_USUAL: Final = 3
"""A step hangs after this many times what nine tenths of the same steps took."""

_MOST_TIMES_THE_USUAL: Final = 12
"""The same for a step whose durations vary widely."""

_TAIL_TIMES: Final = 30
_TAIL_SECONDS: Final = 3_600.0
"""A short step whose durations vary widely may take `_TAIL_TIMES` as long, up to this time. Such steps often have a long tail."""

_DEVIATIONS: Final = 5.0
"""How far the logarithm of such a step's duration may be above their mean, in standard deviations. Twenty durations often
understate a long tail.
"""

_ASSUMED_SPREAD: Final = 1.0
"""The standard deviation that is assumed of a single duration. It counts less with each further one."""

_SHORTEST: Final = 0.001

_WITHOUT_HISTORY_SECONDS: Final = 300.0
"""When a step hangs of which no finished one is known."""

_LONGEST_SLEEP: Final = 1e9

MANY_CRASHES: Final = 3
"""After how many lost workers a task is suspected of killing them."""

_LATEST_TASKS: Final = 2_000
_TASKS_PER_NAME: Final = 20
_STEPS_PER_TASK: Final = 200
_LATEST_PERIODS: Final = 400


class RunningTasks:
    """The reasons of running tasks."""

    def __init__(self, tx: ReadTransaction, leases: Sequence[Lease], pools: Sequence[PoolRow]) -> None:
        self._tx = tx
        self._pool_of = {worker: pool for pool in reversed(pools) for worker in pool.worker_ids}
        self._present = presences(tx, {lease.worker_id for lease in leases})
        self._task_ids = {lease.task_id for lease in leases}
        self._most_crashes = max((lease.reclaims - lease.excused for lease in leases), default=0)
        self._completed: dict[str, list[tuple[str, datetime | None, datetime | None]]] | None = None
        self._ran: dict[str, float] = {}
        self._times: dict[str, dict[str, list[float]]] = {}

    def wait_of(self, lease: Lease) -> Wait:
        """What keeps a task that has a worker from finishing."""
        step = next((each for each in lease.in_progress if each.step_name), None)
        step = step or next(iter(lease.in_progress), None)
        reason = Reason(
            cause=Cause.RUNNING,
            task_id=lease.task_id,
            name=lease.name,
            queue=lease.queue,
            subject=lease.worker_id,
            since=step.since if step else lease.held_since if lease.held_exact else None,
            step=step,
            stack=step.stack if step else (),
        )
        pool = self._pool_of.get(lease.worker_id)
        if self._age(lease.expires_at) >= LATE_SECONDS:
            return Wait(replace(reason, cause=Cause.LEASE_EXPIRED, since=lease.expires_at))
        # The other runs of a process die with the one that kills it, but less often.
        crashes = lease.reclaims - lease.excused
        if crashes == self._most_crashes >= MANY_CRASHES and self._age(reason.since) < SLOW_SECONDS:
            return Wait(replace(reason, cause=Cause.CRASHES, count=crashes))
        if self._present.get(lease.worker_id) == "gone":
            return Wait(replace(reason, cause=Cause.WORKER_DIED, until=lease.expires_at))
        if pool is not None and lease.name in pool.async_names and self.is_blocked(pool):
            assert pool.blocked is not None
            blocked = replace(reason, since=pool.blocked.since, stack=pool.blocked.stack)
            if pool.blocked.task_id == lease.task_id:
                return Wait(replace(blocked, cause=Cause.BLOCKED_LOOP))
            if pool.blocked.task_id not in self._task_ids:
                return Wait(replace(blocked, cause=Cause.BLOCKED_LOOP, note="code of no running task"))
            return Wait(replace(blocked, cause=Cause.LOOP), [pool.blocked.task_id or ""])
        return Wait(self._judged(lease, reason))

    def is_blocked(self, pool: PoolRow) -> bool:
        """Whether the event loop of a pool has stood still for long."""
        return pool.blocked is not None and self._age(pool.blocked.since) >= BLOCKED_SECONDS

    def _judged(self, lease: Lease, reason: Reason) -> Reason:
        """`HUNG` if the task has shown no progress for unusually long."""
        if self._age(reason.since) < SLOW_SECONDS:
            return reason
        step = reason.step
        if step and step.sleep_seconds and (left := step.sleep_seconds - self._age(step.stack_at)) > 0:
            until = self._tx.moment + timedelta(seconds=min(left, _LONGEST_SLEEP))
            return replace(reason, cause=Cause.TIMER, subject=step.step_name, until=until)
        name = step.step_name if step else ""
        signs = [
            reason.since,
            lease.progress.at if lease.progress else None,
            step.logged_at if step else None,
        ]
        if self._age(max(filter(None, signs))) < SLOW_SECONDS:
            return reason
        times = sorted(self._times_of(lease.name).get(name, ()))
        usual = times[len(times) // 2] if times else None
        if times:
            longest = max(_patience(tuple(times)), SLOW_SECONDS)
        else:
            longest = max(self._patience_for_task(lease.name), _WITHOUT_HISTORY_SECONDS)
        if self._age(max(filter(None, signs))) >= longest:
            signs += self._stored_signs(lease.task_id, in_step=bool(name))
        quiet_since = max(filter(None, signs))
        if self._age(quiet_since) < longest:
            return replace(reason, usual_seconds=usual)
        return replace(reason, cause=Cause.HUNG, since=quiet_since, usual_seconds=usual)

    def _age(self, moment: datetime | None) -> float:
        return 0.0 if moment is None else (self._tx.moment - moment).total_seconds()

    def _stored_signs(self, task_id: str, *, in_step: bool) -> list[datetime | None]:
        """When a task last published an item, read a message and, unless it is in a step, finished one."""
        row = self._tx.first(
            """
            SELECT (SELECT published_at FROM dura_items WHERE task_id = :task ORDER BY number DESC LIMIT 1),
                   (SELECT max(read_at) FROM dura_messages WHERE task_id = :task),
                   (SELECT max(updated_at) FROM checkpoints WHERE task_id = :task)
            """,
            {"task": task_id},
        )
        if row is None:
            return [self._tx.moment]  # The time for reading is over, and nothing is guessed.
        return [moment_of(at) for at in (row[:2] if in_step else row)]

    def _patience_for_task(self, name: str) -> float:
        """How long a whole task of a name may run; 0 if that is not known.

        The series also knows rare tasks, which are not among the latest that have completed.
        """
        if name not in self._ran:
            periods = series.periods_of(self._tx.rows(series.LATEST, (name, "", _LATEST_PERIODS)))
            ran = series.merged(periods).ran if periods else series.Durations()
            count = min(ran.total(), _TASKS_PER_NAME)
            times = tuple(ran.percentile((place + 0.5) / count) or 0.0 for place in range(count))
            self._ran[name] = _patience(times) if times else 0.0
        return self._ran[name]

    def _times_of(self, name: str) -> dict[str, list[float]]:
        """How long each step took in the latest completed tasks of a name. Those without steps have the empty step."""
        if name in self._times:
            return self._times[name]
        times: defaultdict[str, list[float]] = defaultdict(list)
        tasks = self._completed_tasks().get(name, [])[:_TASKS_PER_NAME]
        steps: defaultdict[str, list[tuple[datetime, str, float | None]]] = defaultdict(list)
        for task_id, step, at, microseconds in self._tx.rows(
            "SELECT c.task_id, c.checkpoint_name, c.updated_at, c.microseconds FROM json_each(?) pick "  # noqa: S608 - a constant
            f"CROSS JOIN checkpoints c ON c.task_id = pick.value WHERE {IS_NO_WRITE} LIMIT ?",
            (json.dumps([task_id for task_id, _, _ in tasks]), _TASKS_PER_NAME * _STEPS_PER_TASK),
        ):
            if (finished := moment_of(at)) is not None:
                steps[task_id].append(
                    (finished, step, microseconds / 1e6 if isinstance(microseconds, int) else None)
                )
        for task_id, began, ended in tasks:
            if began is not None and ended is not None:
                previous = began
                for finished, step, recorded in sorted(steps[task_id], key=lambda each: each[0]) or [
                    (ended, "", None)
                ]:
                    times[step].append(
                        max((finished - previous).total_seconds(), 0.0) if recorded is None else recorded
                    )
                    previous = finished
        self._times[name] = times
        return times

    def _completed_tasks(self) -> dict[str, list[tuple[str, datetime | None, datetime | None]]]:
        if self._completed is None:
            self._completed = defaultdict(list)
            columns = "t.task_id, t.task_name, t.first_started_at, t.attempts"
            for row in ended_tasks(self._tx, columns, State.COMPLETED, limit=_LATEST_TASKS):
                # The time of a step that was tried again includes its pauses.
                if row["attempts"] == 1:
                    times = moment_of(row["first_started_at"]), moment_of(row["terminal_at"])
                    self._completed[row["task_name"]].append((row["task_id"], *times))
        return self._completed


@lru_cache(256)
def _patience(times: tuple[float, ...]) -> float:
    """How long a step may take, by its sorted durations. It gets more time if they vary widely, or are too few to tell."""
    slow, logs = times[len(times) * 9 // 10], [math.log(max(each, _SHORTEST)) for each in times]
    spread = (pstdev(logs) * len(times) + _ASSUMED_SPREAD) / len(times)
    unusual = math.exp(min(fmean(logs) + _DEVIATIONS * spread, math.log(_LONGEST_SLEEP)))
    most = max(_MOST_TIMES_THE_USUAL * slow, min(_TAIL_TIMES * slow, _TAIL_SECONDS))
    return min(max(_TIMES_THE_USUAL * slow, unusual), most)
