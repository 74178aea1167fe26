"""How many tasks ended in ten minutes, an hour and a day, and how long they took, even after a cleanup."""

from datetime import timedelta
from typing import Any

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura.records.monitor.queries import Period
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows

pytestmark = pytest.mark.server


def work(engine: DurableEngine, clock: ManualClock, *, wait: float, run: float, fails: bool = False) -> None:
    engine.spawn_task(name="job", params=None)
    clock.advance(wait)
    task = claim(engine)
    clock.advance(run)
    if fails:
        engine.fail_run(run_id=task.run_id, reason={}, retryable=False, claim_token=task.claim_token)
    else:
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


def ended(path: Address, clock: ManualClock, period: Period) -> tuple[int, int]:
    with Monitor(path, clock=clock) as monitor:
        found = monitor.snapshot(Want(throughput=True, period=period)).throughput
    assert found is not None
    return sum(filter(None, found.completed)), sum(filter(None, found.failed))


@pytest.mark.parametrize(("period", "numbers"), [("10m", (1, 0)), ("1h", (2, 1)), ("24h", (3, 1))])
def test_numbers_cover_their_period(
    period: Period, numbers: tuple[int, int], path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    work(engine, clock, wait=0, run=1)
    clock.advance(7200)
    work(engine, clock, wait=0, run=1)
    work(engine, clock, wait=0, run=1, fails=True)
    clock.advance(1800)
    work(engine, clock, wait=0, run=1)
    assert ended(path, clock, period) == numbers


def test_a_day_has_the_same_numbers_after_a_cleanup(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(5):
        work(engine, clock, wait=0, run=1)
        work(engine, clock, wait=0, run=1, fails=True)
        clock.advance(3600)
    before = ended(path, clock, "24h")
    assert before == (5, 5)
    assert engine.cleanup(timedelta(hours=2)) > 0
    assert ended(path, clock, "24h") == before
    clock.advance(10 * 86_400)
    work(engine, clock, wait=0, run=1)
    clock.advance(3600)
    engine.cleanup(timedelta(0))
    assert len(rows(path, "SELECT period FROM dura_removed_counts WHERE seconds = 3600")) == 1


@pytest.mark.parametrize("period", ["10m", "1h"])
def test_a_shorter_chart_has_the_same_numbers_after_a_cleanup(
    path: Address, engine: DurableEngine, clock: ManualClock, period: Any
) -> None:
    for _ in range(3):
        work(engine, clock, wait=0, run=1)
        work(engine, clock, wait=0, run=1, fails=True)
        clock.advance(60)
    assert engine.cleanup(timedelta(seconds=90)) == 4
    assert ended(path, clock, period) == (3, 3)
    clock.advance(2 * 3600)
    assert engine.cleanup(timedelta(0)) == 2
    assert ended(path, clock, period) == (0, 0)
    assert not rows(path, "SELECT period FROM dura_removed_counts WHERE seconds = 10")


def test_waiting_and_running_are_measured_by_name(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for number in range(20):
        work(engine, clock, wait=2, run=50 if number == 0 else 3)
    with Monitor(path, clock=clock) as monitor:
        [times] = monitor.snapshot(Want(times=True, period="1h")).times
    found: Any = (times.name, times.completed, times.wait_median, times.run_median, times.run_p95)
    assert found == ("job", 20, 2.0, 3.0, 50.0)
