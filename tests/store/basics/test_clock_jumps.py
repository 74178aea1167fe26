"""The clock jumps by years, as on a machine without a battery, which starts in 1970 until its clock is set."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from dura import ClaimedTask, DurableEngine, process_task
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock

pytestmark = [pytest.mark.core, pytest.mark.server]

HOUR = 3600.0
YEAR = 365 * 24 * HOUR

WRONG = [datetime(year, 1, 1, 0, 5, tzinfo=UTC) for year in (1, 1969, 1970, 2016)]
RIGHT = datetime(2026, 1, 1, tzinfo=UTC)


def waits(engine: DurableEngine, task: ClaimedTask) -> Any:
    return engine.wait_for_event(
        run_id=task.run_id, task_id=task.task_id, step_name="s", event_name="e", timeout_secs=HOUR, on_timeout="late"
    )  # fmt: skip


def sleeps(engine: DurableEngine, task: ClaimedTask) -> Any:
    engine.sleep(run_id=task.run_id, task_id=task.task_id, step_name="s", seconds=HOUR)
    return "late"


def work(engine: DurableEngine) -> None:
    """Run what is due."""
    while (task := engine.claim_task(worker_id="w")) is not None:
        process_task(engine, handlers={"waits": waits, "sleeps": sleeps}, task=task)


def begun(engine: DurableEngine, name: str) -> str:
    """A task whose step has begun to wait or to sleep, for an hour."""
    task_id = engine.spawn_task(name=name, params=None).task_id
    work(engine)
    assert engine.get_task(task_id).state == "sleeping"
    return task_id


@pytest.mark.parametrize("name", ["waits", "sleeps"])
@pytest.mark.parametrize("wrong", WRONG, ids=lambda moment: str(moment.year))
def test_what_began_before_the_clock_was_set_gets_its_whole_time_after(
    engine: DurableEngine, clock: ManualClock, name: str, wrong: datetime
) -> None:
    clock.moment = wrong
    task_id = begun(engine, name)
    clock.moment = RIGHT
    work(engine)
    for _ in range(3):
        assert engine.get_task(task_id).state == "sleeping"
        clock.advance(HOUR / 3)
        work(engine)
    assert engine.get_task(task_id).result == "late"


@pytest.mark.parametrize("seen", [False, True], ids=["before the step is resumed", "after it"])
def test_an_event_wins_that_comes_after_the_clock_was_set(
    engine: DurableEngine, clock: ManualClock, seen: bool
) -> None:
    clock.moment = WRONG[2]
    task_id = begun(engine, "waits")
    clock.moment = RIGHT
    if seen:
        work(engine)
    engine.emit_event(event_name="e", payload="in time")
    work(engine)
    assert engine.get_task(task_id).result == "in time"


@pytest.mark.parametrize("late", [0, 86_400, YEAR - 1], ids=["at once", "a day later", "a year later"])
def test_a_deadline_that_nobody_looked_at_for_less_than_a_year_holds(
    engine: DurableEngine, clock: ManualClock, late: float
) -> None:
    task_id = begun(engine, "waits")
    clock.advance(HOUR + late)
    work(engine)
    assert engine.get_task(task_id).result == "late"


def test_an_event_that_came_too_late_loses_whoever_looks_when(
    engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = begun(engine, "waits")
    clock.advance(2 * HOUR)
    engine.emit_event(event_name="e", payload="too late")
    clock.advance(3 * YEAR)
    work(engine)
    assert engine.get_task(task_id).result == "late"


def test_what_began_under_a_clock_that_was_years_ahead_goes_on_by_cancelling_and_requeueing(
    engine: DurableEngine, clock: ManualClock
) -> None:
    clock.moment = RIGHT + timedelta(days=3650)
    asleep = begun(engine, "sleeps")
    dead = started(engine, name="waits").task_id
    clock.moment = RIGHT
    assert engine.claim_task(worker_id="w") is None
    for task_id in (asleep, dead):
        engine.cancel_task(task_id)
        engine.requeue_task(task_id)
    assert {claim(engine).task_id, claim(engine).task_id} == {asleep, dead}


def test_while_the_clock_is_years_behind_pending_work_goes_on_and_the_rest_waits_for_the_clock(
    engine: DurableEngine, clock: ManualClock
) -> None:
    dead = started(engine, name="waits", lease=60).task_id
    clock.moment = WRONG[2]
    done = engine.spawn_task(name="sleeps", params=None).task_id
    task = claim(engine)
    assert task.task_id == done
    engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    assert engine.claim_task(worker_id="w") is None
    clock.moment = RIGHT + timedelta(seconds=60)
    assert claim(engine).task_id == dead
