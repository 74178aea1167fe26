"""An urgent task does not wait behind more due runs than one claim wakes."""

import threading
from datetime import timedelta

import pytest

from dura import Dura, Limit
from dura.workers.background.periodic_jobs import Waker
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.stores import rows

pytestmark = [pytest.mark.core, pytest.mark.server]

BATCH = 3


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr("dura.store.claims.wake_due_runs._BATCH", BATCH)


def sleeping(path):
    return rows(path, "SELECT count(*) FROM runs WHERE state = 'sleeping'")[0][0]


def spawn_timers(engine, count, name="job", **options):
    for _ in range(count):
        engine.spawn_task(name=name, params=None, available_after=timedelta(seconds=1), **options)


@pytest.mark.parametrize("bulk", [{}, {"delay": 1}], ids=["spawns", "timers"])
def test_an_urgent_task_behind_many_due_ones_is_the_next_of_a_busy_worker(engine, path, clock, bulk):
    app, begun, may_end = Dura(path), [], threading.Event()
    app.use(engine)

    @app.task(limit=Limit("order:{number}", 1))
    def export(number: int) -> None:
        begun.append(number)
        may_end.wait(120)

    export.spawn(0)
    with app.workers(1):
        try:
            wait_until(lambda: begun)
            with app.transaction() as tx:
                for number in range(1, 4 * BATCH):
                    tx.spawn(export.options(**bulk), number)
            export.options(priority=10, delay=2).spawn(-1)
            clock.advance(2)
            wait_until(lambda: sleeping(path) <= BATCH)
        finally:
            may_end.set()
        wait_until(lambda: len(begun) > 2)
    assert begun[:3] == [0, -1, 1]


def test_each_turn_wakes_one_batch_until_a_claim_can_wake_the_rest(engine, path, clock):
    spawn_timers(engine, 3 * BATCH - 1)
    spawn_timers(engine, 1, name="urgent", priority=10)
    options = PoolState(engine=engine, handlers={"job": print})
    options.executing.add(object())
    waker = Waker(options)
    assert waker.turn() is None
    clock.advance(1)
    turns = []
    for _ in range(3):
        turns.append((waker.turn() is not None, sleeping(path)))
        options.executing.clear()
    assert turns == [(True, 2 * BATCH), (True, BATCH), (False, BATCH)]
    assert claim(engine).name == "urgent"


def test_the_waker_of_an_idle_pool_reads_nothing(engine, monkeypatch):
    waker, reads = Waker(PoolState(engine=engine, handlers={"job": print})), []
    with monkeypatch.context() as patch:
        patch.setattr(engine.database, "read_without_snapshot", reads.append)
        waker.turn()
    assert reads == []
