"""All times that the monitor shows are correct, whatever happens to a task.

The test records events in random order, and compares them with what the monitor shows.
"""

from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import product

import pytest

from dura import ClaimedTask, DurableEngine, RetryStrategy, WorkflowSuspended
from dura.monitor import Monitor
from dura.monitor.task.time_axis import Bar
from dura.monitor.task.waterfall import waterfall
from dura.records import AttemptRow, Snapshot, Want
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address

WANT = Want(leases=10, workers=True, queues=True)
RETRY = RetryStrategy(kind="fixed", base_seconds=20, jitter_factor=0)


class Life:
    """One task, a worker that works on it, and what the truth is."""

    def __init__(self, engine: DurableEngine, clock: ManualClock, monitor: Monitor) -> None:
        self.engine, self.clock, self.monitor = engine, clock, monitor
        self.took: dict[str, float] = {}
        """How long each step took."""
        self.held: list[tuple[datetime, datetime]] = []
        """When a worker had it."""
        self.due: list[datetime] = []
        """Since when it could have been claimed, each time."""
        self.task_id = engine.spawn_task(name="job", params=None, retry=RETRY, max_attempts=99).task_id
        self.due_since = clock()
        self.run = self._claimed()

    def _claimed(self) -> ClaimedTask:
        """The next worker takes it, some time after it could have."""
        self.clock.advance(2)
        assert self.snapshot().oldest_due == self.due_since
        self.run = claim(self.engine, worker_id=f"w{len(self.held)}", timeout_secs=60)
        self.held.append((self.clock(), self.clock()))
        self.due.append(self.due_since)
        return self.run

    def _left(self) -> None:
        """The worker has it no longer."""
        self.held[-1] = (self.held[-1][0], self.clock())

    def snapshot(self) -> Snapshot:
        return self.monitor.snapshot(replace(WANT, task_id=self.task_id))

    # --- what can happen ----------------------------------------------------------------------------------------------

    def step(self) -> None:
        self.clock.advance(3)
        name = f"step {len(self.took)}"
        self.engine.checkpoint(
            task_id=self.task_id, step_name=name, fn=lambda: 1, owner_run_id=self.run.run_id,
            claim_token=self.run.claim_token,
        )  # fmt: skip
        self.took[name] = 3

    def retry(self) -> None:
        self.clock.advance(1)
        self.engine.fail_run(run_id=self.run.run_id, reason={"type": "E"}, claim_token=self.run.claim_token)
        self._left()
        self.clock.advance(20)
        self.due_since = self.clock()
        self._claimed()

    def requeue(self) -> None:
        self.engine.fail_run(
            run_id=self.run.run_id, reason={"type": "E"}, claim_token=self.run.claim_token, retryable=False
        )
        self._left()
        self._requeued()

    def cancel(self) -> None:
        self.clock.advance(1)
        self.engine.cancel_task(self.task_id)
        self._left()
        self._requeued()

    def cancel_asleep(self) -> None:
        self._park()
        self.clock.advance(400)
        self.engine.cancel_task(self.task_id)
        self._requeued()

    def _requeued(self) -> None:
        self.clock.advance(500)
        self.engine.requeue_task(self.task_id)
        self.due_since = self.clock()
        self._claimed()

    def reclaim(self) -> None:
        """Its worker dies, and another one finds out: one that serves another queue."""
        self.clock.advance(60)
        self._left()
        self.due_since = self.held[-1][0] + timedelta(seconds=60)
        self.clock.advance(30)
        assert self.engine.claim_task(worker_id="other", queue="other") is None
        self._claimed()

    def _park(self) -> None:
        step = f"wait {len(self.took)}"
        with suppress(WorkflowSuspended):
            self._wait(step)
        self._left()

    def _wait(self, step: str) -> None:
        self.engine.wait_for_event(
            run_id=self.run.run_id, task_id=self.task_id, step_name=step, event_name=f"{self.task_id} {step}",
            claim_token=self.run.claim_token,
        )  # fmt: skip

    def wake(self) -> None:
        step, began = f"wait {len(self.took)}", self.clock()
        self._park()
        self.clock.advance(300)
        self.engine.emit_event(event_name=f"{self.task_id} {step}", payload=1)
        self.due_since = self.clock()
        self._claimed()
        self._wait(step)
        self.took[step] = (self.clock() - began).total_seconds()


EVENTS = ("step", "retry", "requeue", "cancel", "cancel_asleep", "reclaim", "wake")


def check(life: Life) -> None:
    """Compare what is shown with what happened."""
    shot = life.snapshot()
    [lease] = shot.leases
    assert lease.held_since is not None
    since = life.held[-1][0]
    assert lease.held_since == since if lease.held_exact else lease.held_since <= since
    [worker] = [worker for worker in shot.workers if worker.worker_id == lease.worker_id]
    assert worker.last_seen is not None
    assert worker.last_seen <= since
    detail = shot.task
    assert detail is not None
    for step in detail.checkpoints:
        assert step.seconds is not None
        truth = life.took[step.name]
        assert step.seconds == truth if step.seconds_exact else step.seconds >= truth, step.name
    now = life.clock()
    held = [*life.held[:-1], (since, now)]
    # When an interrupted attempt was claimed again is not known, and of several interruptions only the last is.
    known = [attempt.run_id for attempt in detail.attempts if _claims(attempt, held, now) <= 2]
    rows = [each for row in waterfall(detail, now) for each in (row, *row.parts)]
    for row in rows:
        for span in row.spans if row.run_id in known else ():
            middle = span.start + (span.end - span.start) / 2
            was_held = any(start <= middle <= end for start, (_, end) in zip(life.due, held, strict=True))
            assert was_held or span.bar not in (Bar.RUNNING, Bar.FAILED), (row.label, span)


def _claims(attempt: AttemptRow, held: list[tuple[datetime, datetime]], now: datetime) -> int:
    assert attempt.started_at is not None
    return sum(attempt.started_at <= start <= (attempt.ended_at or now) for start, _ in held)


@pytest.mark.parametrize("first", EVENTS)
def test_times_are_true_after_whatever_happened(
    path: Address, engine: DurableEngine, clock: ManualClock, first: str
) -> None:
    with Monitor(path, clock=clock) as monitor:
        for rest in product(EVENTS, repeat=1):
            life = Life(engine, clock, monitor)
            for event in (first, *rest, "step"):
                getattr(life, event)()
                try:
                    check(life)
                except AssertionError as error:
                    raise AssertionError(f"after {event} of {first}, {', '.join(rest)}: {error}") from error
            engine.complete_run(run_id=life.run.run_id, claim_token=life.run.claim_token)
