"""A pool that works on long tasks keeps its heartbeat, and a task that freezes pools gets a longer lease."""

import threading
from itertools import count

import pytest

from dura import Context, Dura, DurableEngine, Heartbeat
from dura.base.clock import seconds_between
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import rows

pytestmark = pytest.mark.server

LEASE_SECONDS = 120


def test_finished_step_counts_as_a_beat(store: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    hurry(monkeypatch)
    app, seconds = Dura(store.database.address), [0.0]
    heartbeat = Heartbeat(clock=lambda: seconds[0])
    has_begun, may_end = threading.Event(), threading.Event()

    @app.task
    def export(ctx: Context) -> None:
        has_begun.set()
        for page in count():
            if ctx.step(f"page {page}", may_end.wait, 0.01):
                return

    export.spawn()
    with app.workers(1, heartbeat=heartbeat):
        try:
            wait_until(has_begun.is_set)
            seconds[0] = 1000.0
            wait_until(lambda: heartbeat.seconds_since_beat() == 0)
        finally:
            may_end.set()
    app.engine.close()


@pytest.mark.session
@pytest.mark.parametrize(
    ("is_alive", "losses", "factor", "name"),
    [(True, 1, 2, "solve"), (True, 2, 4, "asolve"), (True, 7, 64, "solve"), (False, 1, 1, "solve")],
)
def test_lease_doubles_for_a_run_that_is_taken_from_a_living_pool(
    engine: DurableEngine,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
    is_alive: bool,
    losses: int,
    factor: int,
    name: str,
) -> None:
    hurry(monkeypatch)
    app, leases = Dura(engine.database.address), []
    app.use(engine)

    @app.task
    def solve() -> None:
        [(expires_at,)] = rows(engine.database.address, "SELECT claim_expires_at FROM runs")
        leases.append(seconds_between(engine.database.now(), expires_at))

    @app.task
    async def asolve() -> None:
        [(expires_at,)] = rows(engine.database.address, "SELECT claim_expires_at FROM runs")
        leases.append(seconds_between(engine.database.now(), expires_at))

    {"solve": solve, "asolve": asolve}[name].spawn()
    # A pool whose task holds the GIL keeps its lock, and does not renew the lease.
    lock = engine.database.pool_lock()
    frozen_worker = f"host:1:worker_0{lock.suffix}"
    try:
        for _ in range(losses):
            assert engine.claim_task(worker_id=frozen_worker, timeout_secs=LEASE_SECONDS)
            clock.advance(LEASE_SECONDS + 1)
        if not is_alive:
            lock.release()
            wait_until(lambda: not engine.database.is_alive(frozen_worker.partition("~")[2]))
        with app.workers(1):
            wait_until(lambda: leases)
    finally:
        lock.release()
        app.engine.close()
    assert leases == [factor * LEASE_SECONDS]
