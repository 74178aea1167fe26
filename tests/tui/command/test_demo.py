"""The demo's store shows every ability of the monitor at once, and is alive. These tests only watch it."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from statistics import mean
from unittest.mock import patch

import pytest

from dura.base.clock import system_clock
from dura.base.states import SleepCause
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.monitor.task.waterfall import waterfall
from dura.records import History, HistoryQuery, TaskDetail, TaskQuery, Want
from dura.records.monitor.queries import HistoryPeriod
from dura_tui.demo.store import DemoStore
from dura_tui.first_read import OVERVIEW
from support.processes.waiting import wait_until
from tui.command.demo_tasks import tasks

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def demo() -> Iterator[DemoStore]:
    with patch("dura_tui.demo.shop._LEDGER_LEASE_SECONDS", 12), DemoStore() as demo:
        yield demo
    assert not demo.path


@pytest.fixture(scope="module")
def monitor(demo: DemoStore) -> Iterator[Monitor]:
    with Monitor(demo.path) as monitor:
        yield monitor


def test_the_past_fills_the_monitor_at_once(monitor: Monitor) -> None:
    first = monitor.snapshot(Want(events=50, awaited=50, throughput=True, workers=True))
    totals = first.totals()
    assert totals["completed"] > 150
    assert min(totals[state] for state in ("failed", "cancelled", "sleeping")) > 0
    assert first.events
    assert len(first.awaited) > 0
    assert first.workers
    assert first.throughput is not None
    assert sum(1 for count in first.throughput.completed if count) > 40


def history(monitor: Monitor, name: str, period: HistoryPeriod) -> History:
    found = monitor.snapshot(Want(history=HistoryQuery(name=name, period=period))).history
    assert found is not None
    return found


def test_the_week_has_a_daily_rhythm_and_a_deploy_that_made_a_name_slower(monitor: Monitor) -> None:
    hours = history(monitor, "sync_crm", "7d").points[:-2]
    assert max(each.completed for each in hours) > 3 * min(each.completed for each in hours) > 0
    deployed = max(
        pool.started_at or hours[0].began_at
        for pool in monitor.snapshot(Want(pools=True)).pools
        if pool.presence == "stopped" and pool.host == "web1"
    )
    before = [each.ran_median or 0 for each in hours if each.ended_at <= deployed]
    after = [each.ran_median or 0 for each in hours if each.began_at >= deployed]
    assert min(after) > 1.5 * max(before)


@pytest.mark.parametrize("name", ["charge_order", "sync_crm", "poll_feed"])
def test_the_week_ends_with_the_rates_of_the_shop(monitor: Monitor, name: str) -> None:
    played = min(task.enqueued_at for task in tasks(monitor, "send_sms") if task.enqueued_at)
    minutes = history(monitor, name, "1h").points
    made_up = [each.completed for each in minutes if each.ended_at <= played]
    real = [each.completed for each in minutes if each.began_at >= played][:8]
    assert mean(real) / 2 < mean(made_up) < mean(real) * 2


def test_nothing_in_the_past_is_stamped_after_the_present(monitor: Monitor) -> None:
    snapshot = monitor.snapshot(Want(tasks=TaskQuery(state="completed", limit=500)))
    assert snapshot.tasks is not None
    assert all(
        task.ended_at is not None and task.ended_at <= snapshot.taken_at for task in snapshot.tasks.tasks
    )


def test_the_home_screen_tells_of_all_kinds_of_trouble(monitor: Monitor) -> None:
    told: set[str] = set()

    def all_told() -> bool:
        snapshot = monitor.snapshot(OVERVIEW)
        told.update(problem.kind for problem in problems(snapshot, snapshot.taken_at))
        return told >= {"failed", "questions", "paused", "worker_died", "cannot_run", "hung"}

    wait_until(all_told)


def test_the_first_problem_is_a_hung_step_with_a_line_behind_it(monitor: Monitor) -> None:
    def first_line() -> str:
        snapshot = monitor.snapshot(OVERVIEW)
        return plain(problems(snapshot, snapshot.taken_at)[0].text)

    wait_until(
        lambda: re.match(
            r"print_label has hung for .*; this blocks 14 other tasks .*printer\.recv\(64\)", first_line()
        )
    )


def test_the_large_order_has_a_waterfall_worth_opening(monitor: Monitor) -> None:
    [order] = tasks(monitor, "fulfil_order")

    def page() -> TaskDetail:
        detail = monitor.snapshot(Want(task_id=order.task_id, complete=True)).task
        assert detail is not None
        return detail

    wait_until(lambda: page().failed_calls)
    detail = page()
    names = [plain(row.label[1:]) for row in waterfall(detail, system_clock())]
    assert names[:7] == ["reserve", "charge", "release", "book_carrier", "pack 1…8", "ship", "receipt"]
    assert any("smtp.example" in (run.log or "") for run in detail.attempts)


def test_runs_sleep_for_every_cause(monitor: Monitor) -> None:
    seen: set[str] = set()

    def all_seen() -> bool:
        seen.update(sleeper.cause for sleeper in monitor.snapshot(Want(sleepers=100)).sleepers)
        return seen == set(SleepCause)

    wait_until(all_seen)


def test_an_import_waits_for_its_rate_and_a_rebuild_gathers_spawns(monitor: Monitor) -> None:
    assert any(task.debounce and task.debounce.spawns > 1 for task in tasks(monitor, "rebuild_search"))
    ended = sorted(task.ended_at for task in tasks(monitor, "import_reviews") if task.ended_at)
    assert (
        min((later - earlier).total_seconds() for earlier, later in zip(ended, ended[20:], strict=False)) > 60
    )


def test_an_import_reports_progress_and_logs(monitor: Monitor) -> None:
    def says_something() -> bool:
        running = [task for task in tasks(monitor, "import_catalog") if task.progress is not None]
        detail = monitor.snapshot(Want(task_id=running[0].task_id)).task if running else None
        return detail is not None and " of 6000 rows" in (detail.attempts[-1].log or "")

    wait_until(says_something)


def test_the_workers_go_on_with_the_run_of_a_server_that_dies(monitor: Monitor) -> None:
    def taken_over() -> bool:
        workers = monitor.snapshot(Want(workers=True)).workers
        return any(run.loss.taken_over_by for worker in workers for run in worker.lost)

    wait_until(taken_over)


def test_the_state_has_several_namespaces_with_nested_values_that_change(monitor: Monitor) -> None:
    names = {row.namespace for row in monitor.snapshot(Want(namespaces=True)).namespaces}
    assert names >= {"analytics", "catalog.imports", "feeds", "settings"}
    seen: set[str] = set()

    def has_changed() -> bool:
        rows = monitor.snapshot(Want(namespace="analytics")).state
        seen.update(row.value for row in rows if row.key == "live_visitors")
        return len(seen) > 1

    wait_until(has_changed)
    assert all(json.loads(value)["pages"]["home"] for value in seen)


def test_pollers_keep_their_place_in_the_state(monitor: Monitor) -> None:
    def places() -> dict[str, int]:
        return {row.key: json.loads(row.value) for row in monitor.snapshot(Want(namespace="feeds")).state}

    before = places()
    assert before.keys() == {"releases.cursor", "status.cursor"}
    wait_until(lambda: places() != before)


def test_log_goes_to_a_file_beside_the_store(demo: DemoStore) -> None:
    assert "failed" in Path(demo.path).with_suffix(".log").read_text("utf-8")


def test_a_lease_runs_down_and_the_pool_resumes_its_task_at_the_checkpoint(monitor: Monitor) -> None:
    wait_until(lambda: any(task.state == "completed" for task in tasks(monitor, "export_ledger")), within=180)
    detail = monitor.snapshot(Want(task_id=tasks(monitor, "export_ledger")[-1].task_id)).task
    [run], [collect, upload] = detail.attempts, detail.checkpoints
    assert (run.reclaims, collect.name, upload.name) == (1, "collect", "upload")
