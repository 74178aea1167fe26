"""A pool settles a run and claims the next one in one transaction. If the old claim is lost, the next run is claimed anyway."""

from datetime import timedelta
from typing import Any

import pytest

from dura import ClaimedTask, DurableEngine, LeaseLost, StoreBusy, TaskCancelledError, TaskNotFound
from dura.db.settlement import Settlement
from dura.store.claims.claim_runs import ClaimRequest
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, dump, plain, refusing, rows, trace

pytestmark = [pytest.mark.core, pytest.mark.server]

NEXT = ClaimRequest(worker_id="w1", lease_seconds=60, queues=None, max_priority=None)


def completed(task: ClaimedTask) -> Settlement:
    return Settlement.completion(task, '"done"')


def failed(task: ClaimedTask, **options: Any) -> Settlement:
    return Settlement.failure(task, '{"a": 1}')._replace(**options)


def test_the_run_is_settled_and_the_next_is_claimed(engine: DurableEngine) -> None:
    task = started(engine)
    waiting = engine.spawn_task(name="next", params=5)
    lost, following = engine.settle_and_claim(completed(task), NEXT)
    assert lost is None
    assert following is not None
    assert (following.run_id, following.params) == (waiting.run_id, 5)
    assert engine.get_task(task.task_id).result == "done"


def test_a_failed_attempt_may_be_the_next_one_itself(engine: DurableEngine) -> None:
    task = started(engine)
    _, following = engine.settle_and_claim(failed(task), NEXT)
    assert following is not None
    assert (following.task_id, following.attempt) == (task.task_id, 2)


def test_with_nothing_left_there_is_no_next(engine: DurableEngine) -> None:
    task = started(engine)
    assert engine.settle_and_claim(failed(task, retryable=False), NEXT) == (None, None)
    assert engine.get_task(task.task_id).failure_reason == {"a": 1}


def test_a_turn_that_finds_nothing_due_looks_for_a_run_only_once(engine: DurableEngine) -> None:
    task, statements = started(engine), list[str]()
    trace(engine, statements.append)
    engine.database.due_timer.restart(engine.database.now())
    assert engine.settle_and_claim(completed(task), NEXT) == (None, None)
    trace(engine, None)
    assert sum("LIMIT +" in each or "take_turns" in each for each in statements) == 1


@pytest.mark.parametrize(
    "fate", ["claimed again", "completed", "parked", "given back", "cancelled", "removed"]
)
@pytest.mark.parametrize("settle", [completed, failed])
def test_a_lost_claim_settles_nothing_and_the_next_is_claimed_anyway(
    engine: DurableEngine, clock: ManualClock, path: Address, settle: Any, fate: str
) -> None:
    task = started(engine, lease=10)
    if fate == "claimed again":
        clock.advance(11)
        claim(engine)
    elif fate == "completed":
        engine.complete_run(run_id=task.run_id)
    elif fate == "parked":
        engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="s", event_name="e")
    elif fate == "given back":
        engine.give_back_run(run_id=task.run_id)
    elif fate == "cancelled":
        engine.cancel_task(task.task_id)
    else:
        engine.complete_run(run_id=task.run_id)
        clock.advance(1)
        engine.cleanup(timedelta(0))
    waiting = engine.spawn_task(name="next", params=None, priority=1)
    before = rows(path, "SELECT * FROM runs WHERE run_id = ?", task.run_id)
    lost, following = engine.settle_and_claim(settle(task), NEXT)
    assert type(lost) is {"cancelled": TaskCancelledError, "removed": TaskNotFound}.get(fate, LeaseLost)
    assert following is not None
    assert following.run_id == waiting.run_id
    assert rows(path, "SELECT * FROM runs WHERE run_id = ?", task.run_id) == before


def test_when_neither_can_be_written_nothing_is(engine: DurableEngine, path: Address) -> None:
    task = started(engine)
    engine.spawn_task(name="next", params=None)
    before = dump(path)
    with refusing(path, "tasks", "NEW.task_name = 'next'"), pytest.raises(Exception, match="in_the_way"):
        engine.settle_and_claim(completed(task), NEXT)
    assert dump(path) == before


def put_right(path: Address) -> None:
    """Let the store pass its check after the test."""
    with plain(path) as other:
        other.execute("UPDATE tasks SET params = 'null'")


def test_params_that_cannot_be_read_fail_their_task_and_the_one_after_it_is_had(
    engine: DurableEngine, path: Address
) -> None:
    task = started(engine)
    broken = engine.spawn_task(name="broken", params=None, priority=2)
    sound = engine.spawn_task(name="sound", params=None)
    with plain(path) as other:
        other.execute("UPDATE tasks SET params = '[' WHERE task_name = 'broken'")
    lost, following = engine.settle_and_claim(completed(task), NEXT)
    assert lost is None
    assert following is not None
    assert following.run_id == sound.run_id
    assert engine.get_task(broken.task_id).state == "failed"
    put_right(path)


def test_a_due_sleeper_is_found_while_there_is_always_pending_work(
    engine: DurableEngine, clock: ManualClock
) -> None:
    """What is due is looked after twenty times a second, however much is pending."""
    engine.spawn_task(name="urgent", params=None, priority=9, available_after=timedelta(seconds=1))
    for _ in range(30):
        engine.spawn_task(name="job", params=None)
    task = claim(engine)
    names = []
    for _ in range(20):
        clock.advance(0.1)
        _, following = engine.settle_and_claim(completed(task), NEXT)
        assert following is not None
        task = following
        names.append(task.name)
    assert names.index("urgent") == 9


def test_a_run_stays_settled_if_the_claim_after_it_fails(
    engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is due may be more than one turn makes pending: then a second transaction claims."""
    task = started(engine)
    engine.spawn_task(name="next", params=None)
    with plain(path) as connection:
        connection.execute("UPDATE tasks SET params = 'no JSON' WHERE task_name = 'next'")

    def busy(_: ClaimRequest) -> None:
        raise StoreBusy("locked", path=str(path))

    monkeypatch.setattr(engine, "claim_next", busy)
    assert engine.settle_and_claim(completed(task), NEXT) == (None, None)
    assert engine.get_task(task.task_id).state == "completed"
    put_right(path)
