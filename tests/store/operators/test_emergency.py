"""Pausing a queue, and taking a task away from a worker that hangs."""

from datetime import timedelta

import pytest

from dura import ActionRefused, DurableEngine, LeaseLost, RetryStrategy
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import commits

pytestmark = [pytest.mark.core, pytest.mark.server]


def test_a_paused_queue_hands_out_nothing_and_others_go_on(engine: DurableEngine) -> None:
    for queue in ("a", "mail", "z"):
        engine.spawn_task(name=queue, params=None, queue=queue)
    assert engine.pause_queue("mail", actor="ann", reason="the server is down")
    assert not engine.pause_queue("mail")
    assert [claim(engine).name, claim(engine).name] == ["a", "z"]
    assert engine.claim_task(worker_id="w") is None
    assert engine.claim_task(worker_id="w", queue="mail") is None
    assert engine.claim_task(worker_id="w", queue=["mail", "a"], max_priority=5) is None
    assert engine.resume_queue("mail", actor="ann")
    assert not engine.resume_queue("mail")
    assert claim(engine).name == "mail"


def test_a_paused_queue_of_its_own_stops_all_claims_without_writing(engine: DurableEngine) -> None:
    engine.pause_queue("default")
    engine.spawn_task(name="job", params=None)
    before = commits(engine)
    assert engine.claim_task(worker_id="w") is None
    assert commits(engine) == before


def test_tasks_that_become_due_in_a_paused_queue_wait_too(engine: DurableEngine, clock: ManualClock) -> None:
    task = started(engine, retry=RetryStrategy(kind="fixed", base_seconds=5), lease=20)
    engine.fail_run(run_id=task.run_id, claim_token=task.claim_token, reason={})
    engine.spawn_task(name="later", params=None, available_after=timedelta(seconds=9))
    crashed = started(engine, lease=20)
    engine.pause_queue("default")
    clock.advance(30)
    assert engine.claim_task(worker_id="w") is None
    assert engine.claim_task(worker_id="w", queue="default") is None
    assert engine.task_counts_by_state() == {"pending": 3}
    engine.resume_queue("default")
    assert {claim(engine).task_id for _ in range(3)} > {task.task_id, crashed.task_id}


def test_priorities_and_lanes_apply_to_the_queues_that_are_not_paused(engine: DurableEngine) -> None:
    for queue, priority in (("mail", 9), ("a", 1), ("b", 5)):
        engine.spawn_task(name=queue, params=None, queue=queue, priority=priority)
    engine.pause_queue("mail")
    assert claim(engine, max_priority=4).name == "a"
    assert claim(engine).name == "b"
    assert engine.claim_task(worker_id="w", max_priority=20) is None
    engine.resume_queue("mail")
    assert claim(engine, queue=["mail", "b"]).name == "mail"


def test_a_released_task_comes_before_those_that_wait(engine: DurableEngine, clock: ManualClock) -> None:
    task = started(engine)
    engine.spawn_task(name="other", params=None)
    clock.advance(5)
    engine.release_task(task.task_id)
    assert claim(engine).task_id == task.task_id


def test_a_released_task_goes_to_another_worker_and_the_old_one_stores_nothing(
    engine: DurableEngine, clock: ManualClock
) -> None:
    old = started(engine)
    clock.advance(1)
    with pytest.raises(ActionRefused, match="has been claimed"):
        engine.release_task(old.task_id, seen_claim_token=1)
    engine.release_task(old.task_id, actor="ann", seen_claim_token=old.claim_token)
    with pytest.raises(LeaseLost):
        engine.complete_run(run_id=old.run_id, claim_token=old.claim_token)
    new = claim(engine)
    assert (new.task_id, new.attempt, new.reclaims) == (old.task_id, 1, 1)
    engine.complete_run(run_id=new.run_id, claim_token=new.claim_token)
    with pytest.raises(ActionRefused, match="it is completed, not running"):
        engine.release_task(new.task_id)
