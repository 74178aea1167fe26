"""Finished steps renew the lease, so a handler that keeps finishing steps keeps its run."""

import gc
import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

import pytest

from dura import ClaimedTask, DurableEngine, LeaseLost, process_task, run_workers
from dura.store.claim_state.held_claim import find_claim
from dura.store.steps.checkpoints import Result, keep_all
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows, trace

pytestmark = [pytest.mark.core, pytest.mark.server]

LEASE = 10.0

Step = Callable[[DurableEngine, ClaimedTask, str], None]
"""Keeps the result of a step."""


def by_context(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    engine.checkpoint(task_id=task.task_id, step_name=name, fn=lambda: name)


def by_token(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    engine.checkpoint(
        task_id=task.task_id,
        step_name=name,
        fn=lambda: name,
        owner_run_id=task.run_id,
        claim_token=task.claim_token,
    )


def from_a_thread_by_token(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    with ThreadPoolExecutor() as threads:
        threads.submit(by_token, engine, task, name).result()


def from_a_thread_by_context(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    with ThreadPoolExecutor() as threads:
        threads.submit(copy_context().run, by_context, engine, task, name).result()


def inside_an_update(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    engine.update_state(namespace="n", key="k", fn=lambda _: by_context(engine, task, name))


def by_an_event_that_has_come(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    engine.emit_event(event_name=name)
    engine.wait_for_event(run_id=task.run_id, task_id=task.task_id, step_name=name, event_name=name)


def by_a_sleep_that_is_over(engine: DurableEngine, task: ClaimedTask, name: str) -> None:
    engine.sleep(run_id=task.run_id, task_id=task.task_id, step_name=name, seconds=0)


STEPS = [
    by_context,
    by_token,
    from_a_thread_by_token,
    from_a_thread_by_context,
    inside_an_update,
    by_an_event_that_has_come,
    by_a_sleep_that_is_over,
]


def lease_end(path: Address) -> str:
    """When the lease of the only run ends: minutes and seconds."""
    ((end,),) = rows(path, "SELECT claim_expires_at FROM runs")
    return str(end)[14:26]


@pytest.mark.parametrize("step", STEPS, ids=lambda step: step.__name__)
@pytest.mark.parametrize("claims", ["a pool", "by hand"])
def test_a_task_that_outlasts_its_lease_step_by_step_runs_once(
    engine: DurableEngine, clock: ManualClock, step: Step, claims: str
) -> None:
    begun = []

    def handler(engine: DurableEngine, task: ClaimedTask) -> None:
        begun.append(task.reclaims)
        for number in range(10):
            # Nearly a whole lease passes, in the step or before it.
            clock.advance(0.89 * LEASE)
            step(engine, task, f"s{number}")
            assert engine.claim_task(worker_id="other") is None

    engine.spawn_task(name="long", params=None, max_reclaims=0, max_attempts=1)
    if claims == "a pool":
        stop = threading.Event()

        def last(engine: DurableEngine, task: ClaimedTask) -> None:
            try:
                handler(engine, task)
            finally:
                stop.set()

        run_workers(
            engine, handlers={"long": last}, worker_count=2, claim_timeout_secs=LEASE, stop_event=stop
        )
    else:
        process_task(engine, handlers={"long": handler}, task=claim(engine, timeout_secs=LEASE))
    assert begun == [0]
    assert engine.task_counts_by_state() == {"completed": 1}


def test_a_handler_that_hangs_still_loses_its_run(engine: DurableEngine, clock: ManualClock) -> None:
    task = started(engine, lease=LEASE)
    clock.advance(5)
    by_token(engine, task, "a")
    clock.advance(LEASE)
    again = claim(engine, worker_id="other")
    assert (again.run_id, again.reclaims) == (task.run_id, 1)


def test_a_kept_step_never_shortens_a_lease(engine: DurableEngine, clock: ManualClock, path: Address) -> None:
    task = started(engine, lease=LEASE)
    engine.extend_claim(run_id=task.run_id, by_secs=60)
    for number in range(7):
        clock.advance(8)
        by_token(engine, task, f"s{number}")
        assert lease_end(path) == ("01:00.000000" if number < 6 else "01:06.000000")


def test_a_step_kept_after_expiry_renews_the_lease_if_nobody_took_the_run(
    engine: DurableEngine, clock: ManualClock
) -> None:
    task = started(engine, lease=LEASE)
    clock.advance(1000)
    by_token(engine, task, "a")
    assert engine.claim_task(worker_id="other") is None


def test_a_renewal_that_was_rolled_back_is_made_by_the_next_step(
    engine: DurableEngine, clock: ManualClock
) -> None:
    def step_and_fail(_: object) -> None:
        by_token(engine, task, "a")
        raise ConnectionError

    task = started(engine, lease=LEASE)
    clock.advance(0.9 * LEASE)
    with pytest.raises(ConnectionError):
        engine.update_state(namespace="n", key="k", fn=step_and_fail)
    by_token(engine, task, "b")
    clock.advance(0.5 * LEASE)
    assert engine.claim_task(worker_id="other") is None


def test_a_stale_holder_renews_nobodys_lease(
    engine: DurableEngine, clock: ManualClock, path: Address
) -> None:
    stale = started(engine, lease=LEASE)
    clock.advance(LEASE)
    claim(engine, worker_id="other", timeout_secs=LEASE)
    end = lease_end(path)
    clock.advance(5)
    result = Result("a", "1", stale.run_id, stale.task_id, stale.claim_token or 0, True, LEASE)
    [lost] = engine.database.write(lambda tx: keep_all(tx, [result]))
    assert isinstance(lost, LeaseLost)
    assert lease_end(path) == end


def test_steps_that_are_kept_together_renew_the_lease_of_each_claim(
    engine: DurableEngine, clock: ManualClock, path: Address
) -> None:
    lengths = (10, 20, 60)
    tasks = [started(engine, lease=seconds) for seconds in lengths]
    clock.advance(5)
    results = [
        Result("a", "1", task.run_id, task.task_id, task.claim_token or 0, True, seconds)
        for task, seconds in zip(tasks, lengths, strict=True)
    ]  # fmt: skip
    engine.database.write(lambda tx: keep_all(tx, results))
    ends = rows(path, "SELECT substr(claim_expires_at, 18, 2) FROM runs ORDER BY rowid")
    # Of the last not a tenth has passed.
    assert ends == [("15",), ("25",), ("00",)]


def test_quick_steps_do_not_look_after_the_lease(engine: DurableEngine, clock: ManualClock) -> None:
    statements: list[str] = []

    def handler(engine: DurableEngine, task: ClaimedTask) -> None:
        for number in range(20):
            clock.advance(0.1)
            step = by_token if number % 2 else by_context
            step(engine, task, f"s{number}")

    engine.spawn_task(name="quick", params=None)
    task = claim(engine, timeout_secs=LEASE)
    trace(engine, statements.append)
    process_task(engine, handlers={"quick": handler}, task=task)
    trace(engine, None)
    renewals = [statement for statement in statements if re.search("SET claim_expires_at = ['$]", statement)]
    assert len(renewals) == 1
    assert sum("claim_expires_at" in statement for statement in statements) == 3  # a look, this, and the end


def test_a_step_without_a_token_renews_nothing(
    engine: DurableEngine, clock: ManualClock, path: Address
) -> None:
    task = started(engine, lease=LEASE)
    clock.advance(5)
    by_context(engine, task, "a")
    assert lease_end(path) == "00:10.000000"


def test_a_claim_is_remembered_as_long_as_its_claimed_task(engine: DurableEngine) -> None:
    task = started(engine)
    about: dict[str, Any] = {"run_id": task.run_id, "token": task.claim_token}
    assert find_claim(**about).lease_seconds is not None
    del task
    gc.collect()
    assert find_claim(**about).lease_seconds is None
