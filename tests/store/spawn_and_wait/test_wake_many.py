"""An event with thousands of waiters wakes them in short transactions, and all of them even if the emitting process dies."""

import pytest

from dura import ClaimedTask, DurableEngine
from dura.base.store_address import is_server
from dura.db.concurrency.work_signal import WorkSignal
from dura.store.waits import events
from support.stores.claims import at_once, claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain, rows


@pytest.fixture
def batch(path: Address, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> int:
    """How many waiters one transaction wakes. Parking them takes long, so few, unless a test on a file asks for all."""
    if is_server(str(path)) or getattr(request, "param", None) != "full size":
        monkeypatch.setattr(events, "_WAKE_BATCH", 21)
    return events._WAKE_BATCH


def park(
    engine: DurableEngine, count: int, *, event: str = "e", timeout: float | None = None
) -> list[ClaimedTask]:
    def park_one(number: int) -> ClaimedTask:
        task = started(engine, name="waiter", params=number)
        engine.await_event(
            run_id=task.run_id, task_id=task.task_id, step_name="s", event_name=event, timeout_secs=timeout
        )
        return task

    return at_once(engine, lambda: [park_one(number) for number in range(count)])


def sleeping(path: Address) -> int:
    ((count,),) = rows(path, "SELECT COUNT(*) FROM runs WHERE state = 'sleeping'")
    return int(count)


def has_chores(engine: DurableEngine) -> bool:
    return bool(rows(engine.db_path, "SELECT 1 FROM dura_chores"))


def emit_and_die(engine: DurableEngine, payload: str = '"payload"') -> events.Emission:
    """The first transaction of an emit, after which the emitter is gone."""
    return engine.database.write(lambda tx: events.emit(tx, "e", payload, None))


def drained(engine: DurableEngine) -> list[object]:
    """What every waiter that can be claimed is given, each completed."""
    outcomes = []

    def drain() -> None:
        while (task := engine.claim_task(worker_id="w1")) is not None:
            suspended, outcome = engine.await_event(
                run_id=task.run_id, task_id=task.task_id, step_name="s", event_name="e", on_timeout="late"
            )
            assert not suspended
            outcomes.append(outcome)
            engine.complete_run(run_id=task.run_id)

    at_once(engine, drain)
    return outcomes


@pytest.mark.parametrize("batch", ["full size"], indirect=True)
def test_an_emit_wakes_all_waiters_in_batches(engine: DurableEngine, batch: int, path: Address) -> None:
    tasks = park(engine, 2 * batch + 20)
    signal = WorkSignal()
    engine.database.work_signals.append(signal)
    emitted = engine.emit_event(event_name="e", payload="payload")
    assert emitted.first
    assert emitted.woken == tuple(task.task_id for task in tasks)
    assert signal.version == 3
    assert (sleeping(path), engine.ready_run_count()) == (0, 2 * batch + 20)
    assert not has_chores(engine)
    assert [claim(engine).params for _ in range(20)] == list(range(20))


@pytest.mark.parametrize(("batches", "more"), [(1, -1), (1, 0), (1, 1), (2, 0)])
def test_no_waiter_is_left_out_at_the_edge_of_a_batch(
    engine: DurableEngine, batch: int, path: Address, batches: int, more: int
) -> None:
    count = batches * batch + more
    park(engine, count)
    assert len(engine.emit_event(event_name="e").woken) == count
    assert sleeping(path) == 0
    assert not has_chores(engine)


def test_claims_finish_the_wake_of_an_emitter_that_died(
    engine: DurableEngine, batch: int, path: Address
) -> None:
    park(engine, 2 * batch + 20)
    emission = emit_and_die(engine)
    assert (len(emission.woken), emission.more, sleeping(path)) == (batch, True, batch + 20)
    assert engine.check() == ()
    assert drained(engine) == ["payload"] * (2 * batch + 20)
    assert (sleeping(path), has_chores(engine)) == (0, False)


def test_a_claim_of_any_queue_finishes_the_wake(engine: DurableEngine, batch: int, path: Address) -> None:
    park(engine, batch + 1)
    emit_and_die(engine)
    assert sleeping(path) == 1
    assert engine.claim_task(worker_id="w1", queue="elsewhere") is None
    assert sleeping(path) == 0


def test_a_reopened_store_finishes_the_wake(
    engine: DurableEngine, batch: int, clock: ManualClock, path: Address
) -> None:
    park(engine, batch + 2)
    emit_and_die(engine)
    engine.close()
    reopened = DurableEngine(path, clock=clock)
    assert drained(reopened) == ["payload"] * (batch + 2)
    reopened.close()


def test_a_second_emit_does_not_disturb_an_unfinished_wake(engine: DurableEngine, batch: int) -> None:
    park(engine, batch + 2)
    emit_and_die(engine)
    again = engine.emit_event(event_name="e", payload="other")
    assert (again.first, again.woken) == (False, ())
    assert drained(engine) == ["payload"] * (batch + 2)


def test_unfinished_wakes_of_several_events_are_all_finished(
    engine: DurableEngine, batch: int, path: Address
) -> None:
    park(engine, batch + 10)
    park(engine, batch + 10, event="f")
    engine.database.write(lambda tx: events.emit(tx, "f", "1", None))
    emit_and_die(engine)
    assert sleeping(path) == 20
    at_once(engine, lambda: [claim(engine) for _ in range(2 * batch + 20)])
    assert sleeping(path) == 0
    assert not has_chores(engine)


def test_a_waiter_whose_deadline_passes_before_its_wake_still_has_the_event(
    engine: DurableEngine, batch: int, clock: ManualClock
) -> None:
    park(engine, batch + 2, timeout=60)
    clock.advance(59)
    emit_and_die(engine)
    clock.advance(3600)
    assert drained(engine) == ["payload"] * (batch + 2)


def test_waiters_that_came_too_late_run_into_their_timeout(
    engine: DurableEngine, batch: int, clock: ManualClock
) -> None:
    park(engine, batch - 2, timeout=10)
    park(engine, batch - 2, timeout=100)
    clock.advance(50)
    assert len(engine.emit_event(event_name="e", payload="payload").woken) == batch - 2
    assert sorted(map(str, drained(engine))) == ["late"] * (batch - 2) + ["payload"] * (batch - 2)


def test_cleanup_keeps_an_event_whose_wake_is_unfinished(
    engine: DurableEngine, batch: int, clock: ManualClock
) -> None:
    park(engine, batch + 2)
    emit_and_die(engine)
    clock.advance(10**8)
    engine.cleanup()
    assert drained(engine) == ["payload"] * (batch + 2)


def test_rewriting_the_store_does_not_lose_the_place_of_an_unfinished_wake(
    engine: DurableEngine, batch: int, path: Address
) -> None:
    for task in park(engine, batch - 2, event="gone"):
        engine.cancel_task(task.task_id)
    park(engine, batch + 2)
    emit_and_die(engine)
    engine.compact()
    assert drained(engine) == ["payload"] * (batch + 2)


def test_an_unfinished_wake_ends_if_its_event_was_deleted(
    engine: DurableEngine, batch: int, path: Address
) -> None:
    park(engine, batch + 2)
    emit_and_die(engine)
    with plain(path) as other:
        other.execute("DELETE FROM events")
    assert not engine.database.write(lambda tx: events.finish_wake(tx, "e")).woken
    with plain(path) as other:
        assert other.execute("SELECT count(*) FROM dura_chores").fetchone() == (0,)


def test_a_wake_does_not_touch_runs_that_were_cancelled_between_its_transactions(
    engine: DurableEngine, batch: int, path: Address
) -> None:
    tasks = park(engine, batch + 10)
    emit_and_die(engine)
    for task in tasks[batch:]:
        engine.cancel_task(task.task_id)
    assert len(drained(engine)) == batch
    with plain(path) as other:
        assert other.execute("SELECT COUNT(*) FROM tasks WHERE state = 'cancelled'").fetchone() == (10,)
