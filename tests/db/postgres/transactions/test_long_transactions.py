"""A transaction that stays open delays the tasks that it has touched, and no others."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest

from dura import DurableEngine, StoreBusy
from dura.store.waits import events
from dura.workers.leases import Leases
from simulations.reference_model.limits import spawn_limited
from support.postgres.pools import HOUR, pool, reaches, spawn
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import plain, rows

pytestmark = pytest.mark.server


@pytest.fixture
def other(engine: DurableEngine, path: str, clock: ManualClock) -> DurableEngine:
    return DurableEngine(path, clock=clock)


def test_a_pool_works_beside_an_old_snapshot_and_uncommitted_tasks(
    engine: DurableEngine, other: DurableEngine, path: str
) -> None:
    with pool(engine, lambda *_: None), plain(path) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT * FROM tasks, runs")
        with other.database.transaction():
            late = spawn(other)
            engine.spawn_many({"name": "job", "params": None} for _ in range(100))
            wait_until(lambda: engine.task_counts_by_state() == {"completed": 100})
        reaches(engine, late)


def test_claims_pass_more_locked_tasks_than_one_batch_has(
    engine: DurableEngine, path: str, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.store.claims.wake_due_runs._BATCH", 1)
    monkeypatch.setattr("dura.store.claims.expired_leases.BATCH", 1)
    locked = {started(engine).task_id, spawn(engine), spawn(engine, available_after=timedelta(seconds=1))}
    with plain(path) as holder:
        holder.execute("BEGIN")
        holder.execute("SELECT 1 FROM tasks FOR UPDATE")
        free = {started(engine).task_id, spawn(engine), spawn(engine, available_after=timedelta(seconds=2))}
        clock.advance(HOUR)
        assert {claim(engine).task_id for _ in free} == free
        assert engine.claim_task(worker_id="w") is None
        holder.execute("COMMIT")
    assert {claim(engine).task_id for _ in locked} == locked


def test_an_idle_pool_comes_back_for_a_task_whose_lock_was_rolled_back(engine, path):
    """A rollback notifies nobody."""
    locked = spawn(engine)
    with plain(path) as holder:
        holder.execute("BEGIN")
        holder.execute("SELECT 1 FROM tasks FOR UPDATE")
        with pool(engine, lambda *_: "done"):
            reaches(engine, spawn(engine))
            assert engine.get_task(locked).state == "pending"
            holder.execute("ROLLBACK")
            assert reaches(engine, locked) == "done"


def test_claims_pass_a_due_task_whose_limit_is_locked(
    engine: DurableEngine, other: DurableEngine, clock: ManualClock
) -> None:
    limited, free = (
        spawn_limited(engine, 0, "two", delayed=True),
        spawn_limited(engine, 1, None, delayed=True),
    )
    clock.advance(1001 * 24 * HOUR)
    with other.database.transaction():
        other.database.write(lambda tx: tx.lock_name("dura.limit:two"))
        assert claim(engine).task_id == free
    clock.advance(1)
    assert claim(engine).task_id == limited


def test_claims_pass_an_unfinished_emit_whose_waiter_is_locked(
    engine: DurableEngine, other: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "_WAKE_BATCH", 1)
    first, second = started(engine), started(engine)
    for task in (first, second):
        engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="s", event_name="go")
    engine.database.write(lambda tx: events.emit(tx, "go", "null", None))
    clock.advance(1)
    with other.database.transaction():
        other.database.write(lambda tx: tx.lock_tasks([second.task_id]))
        assert claim(engine).task_id == first.task_id
    assert claim(engine).task_id == second.task_id


def test_calls_that_wait_for_the_lock_of_an_event_leave_connections_to_others(
    other: DurableEngine, path: str
) -> None:
    engine = DurableEngine(path, busy_timeout_ms=HOUR * 1000)
    with ThreadPoolExecutor(13) as threads, other.database.transaction():
        other.emit_event(event_name="go")
        waiting = [threads.submit(partial(engine.emit_event, event_name="go")) for _ in range(12)]
        wait_until(lambda: len(rows(path, "SELECT 1 FROM pg_locks WHERE NOT granted")) >= 7)
        threads.submit(started, engine).result(60)
    assert not any(each.result().first for each in waiting)


def test_a_call_on_a_locked_task_ends_at_the_busy_timeout(engine: DurableEngine, path: str) -> None:
    task_id = spawn(engine)
    with engine.database.transaction():
        engine.cancel_task(task_id)
        with pytest.raises(StoreBusy, match="pg_stat_activity") as caught:
            DurableEngine(path, busy_timeout_ms=50).cancel_task(task_id)
    assert not caught.value.disconnected


def test_a_pool_renews_its_other_leases_while_one_task_is_locked(
    engine: DurableEngine, other: DurableEngine, clock: ManualClock, path: str
) -> None:
    locked, free = started(engine), started(engine)
    clock.advance(60)
    with other.database.transaction():
        other.cancel_task(locked.task_id)
        keeper = Leases(engine.database, 0.1, lambda: [locked, free])

        def renewed() -> object:
            keeper.renew()
            return rows(path, "SELECT run_id FROM runs WHERE claim_expires_at > ?", engine.database.now())

        wait_until(lambda: renewed() == [(free.run_id,)])
