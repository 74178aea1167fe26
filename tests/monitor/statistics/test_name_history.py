"""The history of a task name: how the rows of its series become points."""

from datetime import timedelta
from typing import Any

import pytest

from dura import DurableEngine, InvalidValue
from dura.monitor import Monitor
from dura.monitor.lists.store.name_charts import plots
from dura.records import History, HistoryQuery, Want
from dura.records.monitor.queries import HistoryPeriod
from dura.workers.background.periodic_jobs import Recorder
from dura.workers.fake_statistics import add_stopped_pool
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.series import HOUR, bad_deploys, living_pool, period, record
from support.stores.stores import Address

pytestmark = pytest.mark.server


def read(path: Address, clock: ManualClock, **query: Any) -> History:
    with Monitor(path, clock=clock) as monitor:
        found = monitor.snapshot(Want(history=HistoryQuery(name="mail", **query))).history
    assert found is not None
    return found


def test_a_minute_has_the_numbers_of_its_row(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    numbers = {"arrived": 9, "completed": 5, "failed": 1, "failed_attempts": 3, "cancelled": 2, "running": 4}
    record(engine, "mail", [period(engine, 0, ran=2, owed=7, waited_seconds=30, **numbers)])
    record(engine, "other", [period(engine, 0, completed=100)])
    history = read(path, clock)
    last = history.points[-1]
    assert (last.began_at, last.ended_at) == (clock() - timedelta(minutes=1), clock())
    assert {name: getattr(last, name) for name in numbers} == numbers
    assert (last.backlog, last.waited_seconds, last.recorded_seconds, last.averaged) == (7, 30, 60, False)
    assert last.ran_median == last.ran_p95 == pytest.approx(2, rel=0.1)
    assert history.total.completed == 5
    assert (history.latest_at, history.supported) == (clock(), True)


@pytest.mark.parametrize(
    ("span", "most", "points"),
    [("1h", 168, 60), ("1h", 40, 30), ("24h", 68, 24), ("7d", 168, 168), ("7d", 68, 56), ("7d", 0, 12)],
)
def test_the_points_cover_the_period_and_add_up_to_its_total(
    span: HistoryPeriod, most: int, points: int, path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    clock.advance(12 * 60 + 23)
    bad_deploys(engine, "mail")
    history = read(path, clock, period=span, most_points=most)
    assert len(history.points) == points
    assert history.total.ended_at - history.total.began_at == timedelta(
        hours={"1h": 1, "24h": 24, "7d": 168}[span]
    )
    for name in ("arrived", "completed", "failed", "failed_attempts"):
        assert sum(getattr(each, name) for each in history.points) == getattr(history.total, name) > 0
    assert not any(each.averaged for each in history.points)


def test_rows_that_drift_against_the_minutes_leave_no_hole(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", (period(engine, 62 * n, 62, completed=62, owed=5) for n in range(60)))
    assert {(each.completed, each.backlog) for each in read(path, clock).points} == {(60, 5)}


def test_a_minute_without_a_row_is_one_in_which_nothing_happened(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    living_pool(engine)
    record(engine, "mail", [period(engine, 1_800, completed=5)])
    quiet = read(path, clock).points[-1]
    assert (quiet.completed, quiet.backlog, quiet.ran_median, quiet.recorded_seconds) == (0, 0, None, 60)


def test_the_time_since_the_last_pool_ended_is_not_recorded(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 1_800, completed=5)])
    last = read(path, clock).points[-1]
    assert (last.ended_at, last.recorded_seconds, last.backlog) == (clock(), 0, None)


def test_a_row_after_a_gap_is_spread_over_it_and_has_a_backlog_only_at_its_end(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 0, 600, arrived=50, owed=50)])
    gap = read(path, clock).points[-10:]
    assert {(each.arrived, each.averaged) for each in gap} == {(5, True)}
    assert [each.backlog for each in gap] == [*[None] * 9, 50]


def test_a_gap_that_left_work_unfinished_is_not_taken_for_a_quiet_time(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 1_800, owed=5), period(engine, 0, 1_800, arrived=30, owed=35)])
    points = read(path, clock).points[-31:]
    assert [each.backlog for each in points] == [5, *[None] * 29, 35]
    assert {each.arrived for each in points[1:]} == {1}


def test_a_burst_in_an_idle_store_is_shown_in_its_minute(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    recorder, began = Recorder(engine), clock().timestamp()
    add_stopped_pool(engine, "web1", 1, ["mail"], started=began, stopped=began + 1_800)
    for minute in range(30):
        for _ in range({0: 1, 25: 20}.get(minute, 0)):
            engine.spawn_task(name="mail", params=None)
            task = claim(engine)
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        clock.advance(60)
        recorder.turn()
    points = read(path, clock).points
    assert [(each.began_at.minute, each.completed) for each in points if each.completed] == [(0, 1), (25, 20)]
    assert not any(each.averaged for each in points)


def test_percentiles_are_those_of_the_tasks_and_not_of_the_rows(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    slow = [period(engine, 60 * n, ran=30, completed=1) for n in range(1, 11)]
    record(engine, "mail", [*slow, period(engine, 0, ran=1, completed=90)])
    hour = read(path, clock, period="24h").points[-1]
    assert (hour.ran_median, hour.ran_p95) == pytest.approx((1, 30), rel=0.1)


def test_an_hour_in_progress_says_how_much_of_it_is_recorded(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    clock.advance(600)
    record(engine, "mail", (period(engine, 60 * n, completed=3) for n in range(10)))
    last = read(path, clock, period="24h").points[-1]
    assert (last.completed, last.recorded_seconds) == (30, 600)


def test_a_name_that_rested_for_the_whole_period_says_when_it_last_worked(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 5 * HOUR, completed=1)])
    history = read(path, clock)
    assert (history.total.completed, history.latest_at) == (0, clock() - timedelta(hours=5))


def test_rows_of_a_clock_that_went_wrong_are_left_out(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    wrong = [period(engine, -HOUR, completed=1), period(engine, 60, 0, completed=1)]
    record(engine, "mail", [*wrong, period(engine, 0, completed=4)])
    assert read(path, clock).total.completed == 4


@pytest.mark.usefixtures("engine")
def test_an_unknown_period_is_refused(path: Address, clock: ManualClock) -> None:
    with pytest.raises(InvalidValue, match=r"want\.history\.period must be one of 1h, 24h, 7d"):
        read(path, clock, period="1y")


def test_every_chart_has_a_gap_where_nothing_was_recorded(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 1_800, completed=5)])
    history = read(path, clock)
    assert [plot.solid[-1] for plot in plots(history, history.total)] == [None] * 4
