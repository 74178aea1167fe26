"""A machine that wakes, or whose clock is set forward, does not run a step twice. A frozen pool still loses its runs."""

import asyncio
import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, DurableEngine
from dura.store.claims import deadlines
from dura.workers import leases
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.leases import Leases
from dura.workers.pool_state import PoolState
from dura.workers.worker import Worker
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows

pytestmark = pytest.mark.server

HOUR = 3600


@pytest.fixture
def app(path: Address, engine: DurableEngine) -> Dura:
    app = Dura(str(path))
    app.use(engine)
    return app


@pytest.fixture
def uptime(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The reading of the monotonic clock."""
    seconds = [0.0]
    monkeypatch.setattr(leases, "monotonic", lambda: seconds[0])
    return seconds


def spawn_upload(app: Dura, kind: str, began: list[int], over: threading.Event) -> Any:
    def upload() -> None:
        began.append(1)
        over.wait(60)

    async def async_backup(ctx: AsyncContext) -> None:
        await ctx.step("upload", partial(asyncio.to_thread, upload))

    def backup(ctx: Context) -> None:
        ctx.step("upload", upload)

    return app.task(name="backup")(async_backup if kind == "async" else backup).spawn()


@pytest.mark.parametrize("kind", ["ordinary", "async"])
def test_the_claim_of_an_idle_worker_renews_the_leases_of_its_pool(
    kind: str, app: Dura, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Leases, "renew", lambda _: None)  # Its thread is the last to wake.
    began, over = list[int](), threading.Event()
    handle = spawn_upload(app, kind, began, over)
    ping = app.task(name="ping")(lambda: None)
    with app.workers(2):
        try:
            wait_until(lambda: began)
            clock.advance(HOUR)
            pinged = ping.spawn()
            state = partial(rows, path, "SELECT 1 FROM tasks WHERE state = 'completed'")
            wait_until(state)
            # On a server, a check skips a run that another thread has locked, and a later claim renews the lease.
            renewed = "SELECT 1 FROM runs WHERE state = 'running' AND claim_expires_at > ?"
            wait_until(partial(rows, path, renewed, app.engine.database.now()))
        finally:
            over.set()
        handle.result(timeout=60), pinged.result(timeout=60)
    assert began == [1]
    assert rows(path, "SELECT max(reclaims) FROM runs") == [(0,)]


def test_a_pool_without_an_idle_worker_renews_its_leases_when_the_clock_jumps(
    app: Dura, path: Address, clock: ManualClock
) -> None:
    began, over = list[int](), threading.Event()
    spawn_upload(app, "ordinary", began, over)
    with app.workers(1):
        try:
            wait_until(lambda: began)
            clock.advance(HOUR)
            now = app.engine.database.now()
            wait_until(lambda: rows(path, "SELECT claim_expires_at FROM runs")[0][0] > now)
        finally:
            over.set()


class Neighbours:
    """A pool that holds a run and does nothing by itself, and a worker of another pool."""

    def __init__(self, engine: DurableEngine, handlers: Mapping[str, Any]) -> None:
        self.engine = engine
        self.holder = Registration(PoolState(engine=engine, handlers=handlers), ["holder"], "")
        self.holder.start()
        engine.spawn_task(name="job", params={})
        assert engine.claim_task(worker_id="holder", timeout_secs=120) is not None
        self.options = PoolState(engine=engine, handlers=handlers)
        self._request = Worker(self.options, worker_id="other", max_priority=None).request

    def takes_run(self) -> bool:
        return self.engine.claim_next(self._request) is not None


@pytest.fixture
def pools(app: Dura, engine: DurableEngine, uptime: list[float]) -> Neighbours:
    app.task(name="job")(lambda: None)
    return Neighbours(engine, app.handlers())


@pytest.fixture
def stay_awake(pools: Neighbours, clock: ManualClock, uptime: list[float]) -> Callable[[int], None]:
    def stay(seconds: int) -> None:
        for _ in range(seconds):
            clock.advance(1)
            uptime[0] += 1
            pools.options.leases.observe_time(pools.engine.database.now())

    return stay


@pytest.mark.parametrize("counted", [0, HOUR], ids=["uptime stands still", "uptime counts the sleep"])
@pytest.mark.parametrize("before", [0, 30], ids=["started by the waking", "started earlier"])
def test_another_pool_gets_some_seconds_to_renew_after_a_sleep(
    counted: int,
    before: int,
    pools: Neighbours,
    stay_awake: Callable[[int], None],
    clock: ManualClock,
    uptime: list[float],
) -> None:
    stay_awake(before)
    clock.advance(HOUR)
    uptime[0] += counted
    assert not pools.takes_run()
    stay_awake(4)
    assert not pools.takes_run()
    stay_awake(11)
    assert pools.takes_run()


def test_a_frozen_pool_loses_its_run_when_the_lease_expires(
    pools: Neighbours, stay_awake: Callable[[int], None]
) -> None:
    stay_awake(119)
    assert not pools.takes_run()
    stay_awake(1)
    assert pools.takes_run()


def test_further_gaps_do_not_keep_the_run_of_a_frozen_pool_for_ever(
    pools: Neighbours, clock: ManualClock, uptime: list[float]
) -> None:
    for _ in range(20):
        clock.advance(HOUR)
        uptime[0] += 1
        if pools.takes_run():
            return
    pytest.fail("the run was never reclaimed")


def test_a_pool_that_has_ended_is_not_waited_for(pools: Neighbours, clock: ManualClock) -> None:
    pools.holder.stop()
    clock.advance(HOUR)
    assert pools.takes_run()


def test_a_plain_handler_is_not_waited_for(
    engine: DurableEngine, clock: ManualClock, uptime: list[float]
) -> None:
    pools = Neighbours(engine, {"job": print})
    clock.advance(HOUR)
    assert pools.takes_run()


def test_ending_late_tasks_spares_the_same_runs(pools: Neighbours, path: Address, clock: ManualClock) -> None:
    clock.advance(HOUR)
    pools.engine.database.write(partial(deadlines.end_missed, late=[], spares=[pools.options.leases.spare]))
    assert rows(path, "SELECT state, reclaims FROM runs") == [("running", 0)]
