"""Ceilings on round trips, which decide the speed across a network. Those under a key's lock limit the whole fleet.

The test's thread makes the calls of a pool's workers, with an injected clock. So no periodic job runs, and the load changes no count.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import pytest

from dura import Context, Dura, DurableEngine, Limit, Rate, Step
from dura.base.reserved_names import LIMIT_EVENT, RATE_EVENT, end_of_task
from dura.db.postgres.connect import Server
from dura.db.postgres.connection_pool import LOCK_SECONDS
from dura.db.write_queue import WriteQueue, WriteRequest
from dura.store.claim_state.held_claim import claim_of
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.settle_and_claim import Turn, settle_and_claim
from dura.store.waits.waits import Wait, resolve_waits_or_park
from dura.workers.run_handler import run_handler
from support.postgres.proxy import Proxy
from support.processes.waiting import wait_until
from support.stores.stores import queueing

pytestmark = pytest.mark.server

REQUEST = ClaimRequest(worker_id="w", lease_seconds=86_400, queues=None, max_priority=None)
RATE = Rate("crm", 1000, per="day")
IS_LOCKED = """
    SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND granted
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND (classid::bigint << 32 | objid::bigint) = hashtextextended(%s, hashtext(%s))
"""


@pytest.fixture
def proxy(server, path, engine):
    with Proxy(server, path) as running:
        yield running


@pytest.fixture
def app(proxy, clock, monkeypatch):
    # What these modules remember expires by the monotonic clock, and then costs another round trip.
    for module in (
        "app.execution.store_access",
        "store.claim_state.held_claim",
        "store.claim_state.engine_calls",
    ):
        monkeypatch.setattr(f"dura.{module}.monotonic", lambda: 0.0)
    monkeypatch.setattr("dura.db.postgres.notifications.listen_and_liveness.NOTIFY_SECONDS", 3600.0)
    with closing(DurableEngine(proxy.address, clock=clock)) as remote:
        app = Dura(proxy.address)
        app.use(remote)
        yield app


@pytest.fixture
def at_most(proxy, server, path):
    """A block with a ceiling on its round trips, and on those that are sent while the name `lock` is locked."""

    @contextmanager
    def block(trips, *, lock="", locked=0):
        before = ended = proxy.round_trips
        under_lock = {}

        def note(_):
            nonlocal ended
            # TCP may split a request. Only its first part counts, since that may take the lock.
            under_lock.setdefault(ended, admin.execute(IS_LOCKED, (lock, Server(path).schema)).rowcount)
            ended = proxy.round_trips

        proxy.on_message = note
        yield
        proxy.on_message = lambda _: None
        assert 0 < proxy.round_trips - before <= trips
        assert bool(lock) <= sum(under_lock.values()) <= locked

    with psycopg.connect(server.url, autocommit=True) as admin:
        yield block


def claim(app):
    app.register_rules()
    return app.engine.claim_next(REQUEST)


def run(app, task):
    return run_handler(app.engine, claim_of(app.engine.database, task), app.handlers()[task.name])


def finish(app, task):
    """Run a task to its end, and return the next one."""
    settlement = run(app, task)
    assert settlement.result is not None, settlement
    lost, following = app.engine.settle_and_claim(settlement, REQUEST)
    assert lost is None
    return following


def backlog(app, function, tasks=3, **options):
    """Spawn tasks, and finish the first, which pays for what a process does only once. Returns the claim of the second."""
    task = app.task(**options)(function)
    for _ in range(tasks):
        task.spawn()
    return finish(app, claim(app))


def nothing() -> None:
    pass


def test_the_proxy_counts_each_request_once_however_long_it_is(server):
    with (
        Proxy(server, server.url, delay=0.002) as proxy,
        psycopg.connect(proxy.address, autocommit=True) as client,
    ):
        client.execute("SELECT 1; SELECT 2")
        assert client.execute("SELECT length(%s)", ["S" * 2**21]).fetchone() == (2**21,)
        assert (proxy.round_trips, proxy.connections) == (2, 1)


def test_a_spawn_takes_one_round_trip(app, at_most):
    task = app.task(nothing)
    task.spawn()
    with at_most(1):
        task.spawn()


@pytest.mark.parametrize("slots", [2, 1], ids=["free", "full"])
def test_a_spawn_with_a_limit_locks_its_key_briefly(app, at_most, slots):
    task = app.task(limit=Limit("crm", slots))(nothing)
    task.spawn()
    with at_most(4, lock=f"{LIMIT_EVENT}crm", locked=1):
        task.spawn()


@pytest.mark.parametrize("steps", [0, 5])
def test_a_task_takes_one_round_trip_and_one_for_each_step(app, at_most, steps):
    def order(ctx: Context) -> None:
        for number in range(steps):
            ctx.step(f"step {number}", nothing)

    held = backlog(app, order)
    with at_most(1 + steps):
        assert finish(app, held)


def test_a_sleep_and_its_end_stay_under_their_ceilings(app, at_most, clock):
    @app.task
    def nap(ctx: Context) -> None:
        ctx.sleep("nap", 3600)

    nap.spawn()
    held = claim(app)
    with at_most(2):
        assert run(app, held) is None
    clock.advance(3600)
    with at_most(15):
        finish(app, app.engine.claim_next(REQUEST))


@pytest.mark.parametrize("wait", ["sleep", "child"])
def test_the_wait_of_another_task_adds_no_round_trip_to_a_step(app, at_most, wait):
    child = app.task(nothing)

    @app.task
    def waiter(ctx: Context) -> None:
        if wait == "child":
            child.spawn().result()
        ctx.sleep("nap", 3600)

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("first", nothing)
        assert other_worker.submit(run, app, waiting).result() is None
        with at_most(1):
            ctx.step("second", nothing)

    waiter.spawn()
    waiting = claim(app)
    order.spawn()
    with ThreadPoolExecutor(1) as other_worker:
        other_worker.submit(nothing).result()  # Its thread must not be started by a task.
        finish(app, claim(app))


def test_a_child_and_a_wait_need_no_turn_in_the_write_queue(app, monkeypatch):
    child = app.task(nothing)

    @app.task
    def order(ctx: Context) -> None:
        child.spawn().result()

    order.spawn()
    held, queued, join = claim(app), [], WriteQueue.join
    monkeypatch.setattr(WriteQueue, "join", lambda *both: queued.append(both) or join(*both))
    assert (run(app, held), queued) == (None, [])
    assert app.engine.task_counts_by_state() == {"sleeping": 1, "pending": 1}


def test_six_steps_a_child_and_a_sleep_stay_under_their_ceiling(app, at_most, clock):
    child = app.task(nothing)

    @app.task
    def order(ctx: Context) -> None:
        for number in range(6):
            if number == 3:
                child.spawn().result()
                ctx.sleep("nap", 1)
            ctx.step(f"step {number}", nothing)

    def complete(held):
        assert run(app, held) is None
        woken = finish(app, app.engine.claim_next(REQUEST)) or app.engine.claim_next(REQUEST)
        assert run(app, woken) is None
        clock.advance(1)
        assert finish(app, app.engine.claim_next(REQUEST)) is None

    order.spawn()
    complete(claim(app))
    order.spawn()
    held = claim(app)
    with at_most(44):
        complete(held)


@pytest.mark.parametrize("workers", [1, 4])
def test_workers_that_finish_together_share_the_round_trips_of_a_limit(app, at_most, workers):
    held = [backlog(app, nothing, 4 * workers, limit=Limit("crm", workers))]
    held += [claim(app) for _ in range(workers - 1)]
    with at_most(7 + 2 * workers, lock=f"{LIMIT_EVENT}crm", locked=2):
        turns = [WriteRequest(settle_and_claim, Turn(run(app, task), REQUEST)) for task in held]
        app.engine.database.try_writes(turns, nothing)
    assert all(turn.error is None and turn.result.claim for turn in turns)


def test_several_runs_are_marked_as_completed_in_one_round_trip(app, at_most):
    held = [backlog(app, nothing, 8, limit=Limit("crm", 2)), claim(app)]
    turns = [WriteRequest(settle_and_claim, Turn(run(app, task), REQUEST)) for task in held]
    with at_most(6):
        app.engine.database.try_writes(turns, nothing)
    assert all(turn.error is None and turn.result.claim for turn in turns)


def test_a_batch_waits_longer_for_its_limits_key_the_more_tasks_it_ends(app, monkeypatch):
    held = [backlog(app, nothing, 8, limit=Limit("crm", 3)), claim(app), claim(app)]
    ends, database, waits = [run(app, task) for task in held], app.engine.database, []
    with ThreadPoolExecutor(3) as threads, queueing(app.engine) as queue:
        commit = database._commit
        monkeypatch.setattr(database, "_commit", lambda *given: waits.append(given[-1]) or commit(*given))
        turns = [threads.submit(app.engine.settle_and_claim, each, REQUEST) for each in ends]
        wait_until(lambda: len(queue) == 1 + 3)
    assert [each.result()[0] for each in turns] == [None] * 3
    assert waits == [3 * LOCK_SECONDS]


def test_a_task_whose_claim_has_read_its_limit_does_not_read_it_again(app, proxy):
    held = backlog(app, nothing, limit=Limit("crm", 1))
    before = proxy.round_trips
    assert run(app, held).result == "null"
    assert proxy.round_trips == before


def test_the_rate_of_a_task_locks_its_key_briefly(app, at_most):
    held = backlog(app, nothing, rate=RATE)
    with at_most(4, lock=f"{RATE_EVENT}crm", locked=2):
        assert finish(app, held)


def test_the_rate_of_a_step_locks_its_key_briefly(app, at_most):
    def order(ctx: Context) -> None:
        ctx.step(Step("call", rate=RATE), nothing)

    held = backlog(app, order)
    with at_most(8, lock=f"{RATE_EVENT}crm", locked=2):
        assert finish(app, held)


def test_parking_a_task_for_a_full_rate_stays_under_its_ceiling(app, at_most):
    held = backlog(app, nothing, rate=Rate("crm", 1, per="day"))
    with at_most(7, lock=f"{RATE_EVENT}crm", locked=6):
        assert run(app, held) is None


def test_parking_for_many_tasks_takes_a_few_round_trips(app, at_most):
    app.task(nothing).spawn()
    task = claim(app)
    held = {"run_id": task.run_id, "token": task.claim_token, "task_id": task.task_id, "lease_seconds": None}
    waits = [
        Wait(
            **held,
            step=each.task_id,
            **end_of_task(each.task_id)._asdict(),
            timeout_seconds=None,
            is_gathered=True,
        )
        for each in app.engine.spawn_many([{"name": "page", "params": None}] * 200)
    ]
    with at_most(10):
        assert app.engine.database.write(lambda tx: resolve_waits_or_park(tx, waits)).parked
