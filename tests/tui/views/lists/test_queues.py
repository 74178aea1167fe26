"""The list of queues: depth, oldest due run, rates, and when each will be empty."""

import re
import sys
from datetime import timedelta

import pytest

from dura import Dura, DurableEngine
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext
from dura.monitor.lists.store.queues import QUEUES
from dura.records import Want
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.series import living_pool, period, record
from support.stores.stores import Address
from tui.support.harness import go_to, running, says, table, text, tick, until, view
from tui.support.stored import found

pytestmark = pytest.mark.sqlite


def work(engine: DurableEngine, queue: str, count: int) -> None:
    for _ in range(count):
        task = claim(engine, queue=queue)
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


def test_a_queue_s_depth_and_oldest_due_are_its_own(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="a", params=None, queue="mail", priority=5)
    clock.advance(10)
    engine.spawn_task(name="a", params=None, queue="mail")
    engine.spawn_task(name="b", params=None, queue="slow", available_after=timedelta(seconds=20))
    engine.spawn_task(name="b", params=None, queue="slow", available_after=timedelta(seconds=900))
    engine.spawn_task(name="c", params=None)
    work(engine, "default", 1)
    began = clock.moment
    clock.advance(30)
    queues = found(path, clock)
    assert list(queues) == ["default", "mail", "slow"]
    mail, slow, default = queues["mail"], queues["slow"], queues["default"]
    assert (mail.ready, mail.pending, mail.oldest_due) == (2, 2, began - timedelta(seconds=10))
    assert (slow.ready, slow.pending, slow.sleeping) == (1, 0, 2)
    assert slow.oldest_due == began + timedelta(seconds=20)
    assert (default.ready, default.completed, default.oldest_due, default.drain_seconds) == (0, 1, None, 0.0)


def test_the_time_to_drain_is_told_by_what_comes_and_what_goes(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(30):
        engine.spawn_task(name="a", params=None, queue="full")
    engine.spawn_task(name="a", params=None, queue="stuck")
    clock.advance(400)
    for _ in range(5):
        engine.spawn_task(name="a", params=None, queue="full")
    work(engine, "full", 10)
    full, stuck = found(path, clock)["full"], found(path, clock)["stuck"]
    assert full.ready == 25
    assert full.in_per_minute == pytest.approx(1)
    assert full.out_per_minute == pytest.approx(2)
    assert full.drain_seconds == pytest.approx(25 * 60)
    assert (stuck.in_per_minute, stuck.drain_seconds) == (0, None)


def test_the_rates_follow_traffic_that_has_just_begun_or_ended(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(30):
        clock.advance(2)
        engine.spawn_task(name="a", params=None)
    assert found(path, clock)["default"].in_per_minute == 30
    for _ in range(15):
        clock.advance(4)
        work(engine, "default", 1)
    queue = found(path, clock)["default"]
    assert (queue.in_per_minute, queue.out_per_minute, queue.drain_seconds) == (0, 15, 60)
    engine.pause_queue("default")
    assert found(path, clock)["default"].drain_seconds is None


def test_a_queue_drains_only_while_a_pool_can_take_its_tasks(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    app = Dura(path)
    app.use(engine)

    @app.task
    def ping() -> None: ...

    def drains() -> dict[str, str]:
        with Monitor(path, clock=clock) as monitor:
            snapshot = monitor.snapshot(Want(queues=True))
        place = [column.label for column in QUEUES.columns].index("DRAINS IN")
        return {row.queue: plain(QUEUES.cells(row, CellContext(snapshot))[place]) for row in snapshot.queues}

    with app.workers(1, queues=["default"]):
        ping.spawn().result(timeout=30)
        ping.options(queue="other").spawn()
        ping.options(delay=3_600).spawn()
        assert drains() == {"default": "none due", "other": "no worker"}
    ping.spawn()
    assert drains() == {"default": "no worker", "other": "no worker"}


async def test_queues_say_what_grows_what_stands_and_since_when(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="a", params=None, queue="stuck")
    clock.advance(400)
    for _ in range(12):
        engine.spawn_task(name="b", params=None, queue="grows")
    async with running(path, clock) as pilot:
        await go_to(pilot, "2", "stuck")
        await says(pilot, "not moving", "6m", "grows", "READY", "DRAINS IN")
        assert table(pilot).keys == ("grows", "stuck")
        await tick(pilot, clock, 60)
        await says(pilot, "7m")
        await pilot.press("g", "enter")
        await says(pilot, "filter queue:grows", "1 to 12 of 12")
        await pilot.press("minus")
        await until(pilot, lambda: table(pilot).key == "grows")


@pytest.mark.parametrize("size", [(80, 24), (120, 35)])
async def test_the_names_with_failures_and_a_backlog_come_first_with_their_figures(
    path: Address, engine: DurableEngine, clock: ManualClock, size: tuple[int, int]
) -> None:
    engine.spawn_task(name="finished", params=None, queue="idle")
    work(engine, "idle", 1)
    task = started(engine, name="upload", max_attempts=1)
    engine.fail_run(run_id=task.run_id, reason={"type": "OSError"}, claim_token=task.claim_token)
    for _ in range(12):
        engine.spawn_task(name="send", params=None, queue="mail")
    claim(engine, queue="mail")
    async with running(path, clock, size=size) as pilot:
        await pilot.press("2")
        await says(pilot, "Task names", "finished")
        below = text(pilot).partition("Task names")[2]
        assert re.search("QUEUE +READY +RUNNING +SLEEPING +COMPLETED +FAILED", below)
        assert re.search(r"upload +default( +·){4} +1 ?.*\n.*send +mail +11 +1 +·.*\n.*finished", below)
        assert ("RAN P50/P95" in below) == (size == (120, 35))


async def test_the_task_names_take_the_focus_scroll_and_lead_to_their_tasks_and_their_queue(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for number in range(30):
        engine.spawn_task(name=f"job_{number:02}", params=None, queue=f"queue_{number:02}")
    async with running(path, clock, size=(120, 35)) as pilot:
        await pilot.press("2")
        await says(pilot, "job_00", "tab task names")
        assert "job_29" not in text(pilot)
        await pilot.press("tab", "end")
        await says(pilot, "job_29", "tab queues")
        target = view(pilot).target()
        assert target is not None
        assert target.queue == "queue_29"
        await pilot.press("enter")
        await says(pilot, "name:job_29", "queue:queue_29")
        await pilot.press("2", "tab")
        assert table(pilot).id == "queue-names"
        await pilot.resize_terminal(80, 24)
        await says(pilot, "Task names", "queue_00")


async def test_a_filter_narrows_the_names_and_stands_in_the_frame_of_the_queues(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="send", params=None, queue="[b]mail")
    engine.spawn_task(name="resize", params=None, queue="photos")
    async with running(path, clock, size=(120, 35)) as pilot:
        await pilot.press("2")
        await says(pilot, "resize")
        await pilot.press("slash", *"[b]", "enter")
        await says(pilot, "send", "1 match")
        assert re.search(r"[╭┏][─━] Queues.*1 match.*filter \[b]", text(pilot))
        assert "resize" not in text(pilot)


@pytest.mark.crash
def test_a_queue_is_not_busy_once_its_only_worker_was_killed(path: Address) -> None:
    program = "import os, sys, dura; app = dura.Dura(sys.argv[1]); app.task(name='die')(lambda: os._exit(9)).spawn(); app.run()"
    assert forked.run([sys.executable, "-c", program, str(path)], timeout=60).returncode == 9

    def says_no_worker() -> bool:
        with Monitor(path) as monitor:
            snapshot = monitor.snapshot(Want(queues=True))
        [row] = snapshot.queues
        assert row.running == 1
        return "no worker" in map(plain, QUEUES.cells(row, CellContext(snapshot)))

    wait_until(says_no_worker)


async def test_each_queue_shows_the_backlog_and_the_rate_of_its_names_over_the_last_hour(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for name, queue in (("send", "mail"), ("bounce", "mail"), ("sync", "crm"), ("sync", "erp")):
        engine.spawn_task(name=name, params=None, queue=queue)
    record(
        engine,
        "send",
        [
            period(engine, 7200, completed=999),
            period(engine, 600, completed=30, failed=2, failed_attempts=5, owed=40),
        ],
    )
    record(engine, "bounce", [period(engine, 600, seconds=120, cancelled=10, owed=7)])
    record(engine, "sync", [period(engine, 300, completed=9)])
    living_pool(engine)
    with Monitor(path, clock=clock) as reader:
        crm, erp, mail = reader.snapshot(Want(queue_history=True)).queue_history
    assert [*filter(None, mail.backlog)] == [7, 47]
    assert [*filter(None, mail.ended)] == [5, 37]
    assert ([*filter(None, mail.completed)], [*filter(None, mail.failed_attempts)]) == ([30], [5])
    assert (len(mail.ended), mail.is_shared, crm.is_shared, erp.ended) == (60, False, True, crm.ended)
    async with running(path, clock, size=(200, 50)) as pilot:
        await go_to(pilot, "2", "mail")
        await says(pilot, "─ mail ─", "↑ 30 completed   ↓ 5 failed attempts", "BACKLOG", "≤▁", "bounce")
        await go_to(pilot, "2", "crm")
        await says(pilot, "crm and the queues that share its task names", "↑ 9 completed")
