"""Tasks whose name no pool knows are deferred many at a time, and end up as if each had been claimed."""

from functools import partial

import pytest

from dura import Dura, Limit
from dura.base.states import UnfitKind
from dura.store.claims import settle
from dura.store.claims.claim_by_name import defer_best
from dura.store.claims.claim_runs import ClaimRequest
from dura.workers import worker
from support.stores.claims import claim
from support.stores.stores import rows

pytestmark = pytest.mark.server

ANY = ClaimRequest(worker_id="w", lease_seconds=60, queues=None, max_priority=None)


@pytest.fixture
def app(engine):
    app = Dura(engine.db_path)
    app.use(engine)
    return app


def spawn(engine, count, **options):
    engine.spawn_many([{"name": "new", "params": {}, **options}] * count)


def defer(engine):
    return engine.database.write(partial(defer_best, request=ANY, names={"new"}, most=100))


def test_a_batch_stores_what_a_claim_and_a_deferral_store(path, engine, clock):
    spawn(engine, 2)
    for _ in range(2):
        task = claim(engine)
        engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
        assert defer(engine) == 1
        single, batched = rows(
            path,
            "SELECT r.state, sleep_cause, wake_event, deferrals, started_at, claimed_by, claim_expires_at, unfit, "
            "t.state, first_started_at, first_claim FROM runs r JOIN tasks t ON t.task_id = r.task_id",
        )
        assert single == batched
        assert engine.claim_task(worker_id="w") is None
        clock.advance(2)


def test_a_batch_forgets_why_an_earlier_worker_could_not_run_the_task(path, engine, clock):
    spawn(engine, 1)
    task = claim(engine)
    engine.database.write(
        lambda tx: settle.defer(tx, task.run_id, task.claim_token, "wrong payload", UnfitKind.PAYLOAD)
    )
    clock.advance(60)
    assert engine.claim_task(worker_id="w", queue="other") is None  # This makes the run pending.
    assert defer(engine) == 1
    assert rows(path, "SELECT unfit, unfit_kind FROM runs") == [(None, None)]


def test_a_batch_ends_at_a_known_or_limited_task_and_spares_a_paused_queue(app, engine):
    engine.pause_queue("paused")
    spawn(engine, 1, queue="paused")
    spawn(engine, 3)
    spawn(engine, 1, name="known")
    spawn(engine, 2)
    app.task(name="new", limit=Limit("crm", 1))(lambda: None).spawn()
    assert (defer(engine), claim(engine).name, defer(engine), defer(engine)) == (3, "known", 2, 0)


@pytest.mark.parametrize("is_known_elsewhere", [False, True])
def test_a_pool_uses_batches_unless_another_pool_has_the_code(app, engine, monkeypatch, is_known_elsewhere):
    singles, defer_run = [], engine.defer_run
    monkeypatch.setattr(engine, "defer_run", lambda **run: singles.append(run) or defer_run(**run))
    looks, look = [], worker.names_of_living_pools
    monkeypatch.setattr(worker, "names_of_living_pools", lambda store: looks.append(store) or look(store))
    other = Dura(engine.db_path)
    other.use(engine)
    other.task(name="new" if is_known_elsewhere else "third", queue="idle")(lambda: None)
    spawn(engine, 100)
    order = app.task(name="order")(lambda: 7).spawn()
    with other.workers(1, queues=["idle"]), app.workers(1):
        assert order.result(60) == 7
    assert engine.task_counts_by_state() == {"sleeping": 100, "completed": 1}
    assert len(singles) == 100 if is_known_elsewhere else len(singles) < 10
    assert len(looks) < 10
