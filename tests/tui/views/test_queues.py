"""The list of queues: depth, oldest due run, rates, and when each will be empty."""

from __future__ import annotations

import sys
from datetime import timedelta

import pytest

from dura import Dura, DurableEngine
from dura.monitor import Monitor
from dura.presentation.cells import plain
from dura.presentation.lists.queues import QUEUES
from dura.presentation.table import CellContext
from dura.records import Want
from support import forked
from support.claims import claim
from support.clocks import ManualClock
from support.stores import Address
from support.waiting import wait_until
from tui.harness import go_to, running, says, table, tick, until, view
from tui.stored import found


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
        await go_to(pilot, "0", "stuck")
        await says(pilot, "not moving", "6m", "grows", "READY", "DRAINS IN")
        printed = CellContext(view(pilot).snapshot, is_printed=True)
        assert "stands" in map(plain, QUEUES.cells(table(pilot).record, printed))
        assert table(pilot).keys == ("grows", "stuck")
        await tick(pilot, clock, 60)
        await says(pilot, "7m")
        await pilot.press("g", "enter")
        await says(pilot, "filter queue:grows", "1 to 12 of 12")
        await pilot.press("minus")
        await until(pilot, lambda: table(pilot).key == "grows")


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
