"""Real threads and processes on one file: no run is claimed twice, and no wake-up or counter is lost."""

import multiprocessing
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from dura import ClaimedTask, DurableEngine, EngineError
from dura.db import write_queue
from store.claims.claimers import drain, spawn_once
from support.processes.threads import together
from support.stores.stores import Address, rounds, rows

pytestmark = [pytest.mark.server, pytest.mark.slow]


@pytest.fixture(params=[64, 1], ids=["in batches", "each alone"])
def batches(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whether one commit may serve several threads."""
    monkeypatch.setattr(write_queue, "_MAX_BATCH_OPERATIONS", request.param)


@pytest.mark.usefixtures("batches")
def test_threads_never_claim_a_run_twice(path: Address) -> None:
    engine = DurableEngine(path)
    tasks = rounds(path, 400)
    engine.spawn_many({"name": "job", "params": number, "priority": number % 3} for number in range(tasks))
    claims: list[ClaimedTask] = []

    def work() -> None:
        while (task := engine.claim_task(worker_id="w")) is not None:
            claims.append(task)
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        engine.close()

    together(*[work] * 8)
    assert sorted(task.params for task in claims) == list(range(tasks))
    assert engine.check() == ()
    engine.close()


def test_engines_of_one_process_never_claim_a_run_twice(path: Address) -> None:
    """Each engine has its own write queue, so that only the database's locks separate them."""
    engine = DurableEngine(path)
    refs = engine.spawn_many([{"name": "job", "params": None}] * 200)
    claims: list[tuple[str, int]] = []
    together(*[lambda: claims.extend(drain(str(path), "w"))] * 4)
    assert Counter(run_id for run_id, _ in claims) == Counter(ref.run_id for ref in refs)
    assert engine.check() == ()
    engine.close()


def test_processes_never_claim_a_run_twice_nor_spawn_a_key_twice(path: Address) -> None:
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(max_workers=3, mp_context=spawn) as pool:
        created = list(pool.map(spawn_once, [str(path)] * 3, [120] * 3))
        engine = DurableEngine(path)
        runs = [run_id for (run_id,) in rows(path, "SELECT run_id FROM runs")]
        claims = [each for found in pool.map(drain, [str(path)] * 3, "abc") for each in found]
    assert sum(created) == len(runs) == 120
    assert Counter(run_id for run_id, _ in claims) == Counter(runs)
    assert engine.task_counts_by_state() == {"completed": 120}
    assert engine.check() == ()
    engine.close()


@pytest.mark.usefixtures("batches")
@pytest.mark.parametrize("engines", [1, 2], ids=["one engine", "an engine each"])
def test_no_wake_is_lost_when_emit_and_wait_race(path: Address, engines: int) -> None:
    engine = DurableEngine(path, synchronous="NORMAL")
    other = engine if engines == 1 else DurableEngine(path, synchronous="NORMAL")
    at_once = 0
    for number in range(rounds(path, 250)):
        event = f"e{number}"
        engine.spawn_task(name="job", params=None)
        task = engine.claim_task(worker_id="w")
        assert task is not None
        waited: list[tuple[bool, object]] = []

        def wait(
            task: ClaimedTask = task, event: str = event, waited: list[tuple[bool, object]] = waited
        ) -> None:
            waited.append(
                engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="s", event_name=event)
            )

        def emit(event: str = event, number: int = number) -> None:
            other.emit_event(event_name=event, payload=number)

        together(wait, emit)
        if waited == [(False, number)]:
            at_once += 1
        else:
            assert waited == [(True, None)]
            again = engine.claim_task(worker_id="w")
            assert again is not None, f"round {number}: the run is parked and nothing will wake it"
            assert engine.await_event(
                run_id=again.run_id, task_id=again.task_id, step_name="s", event_name=event
            ) == (False, number)
        engine.complete_run(run_id=task.run_id)
    assert engine.check() == ()
    engine.close()
    other.close()


@pytest.mark.usefixtures("batches")
def test_of_threads_that_emit_one_event_exactly_one_is_first(path: Address) -> None:
    engine = DurableEngine(path)
    for number in range(rounds(path, 30)):
        engine.spawn_task(name="job", params=None)
        task = engine.claim_task(worker_id="w")
        assert task is not None
        event = f"e{number}"
        engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="s", event_name=event)
        outcomes: list[tuple[bool, int]] = []

        def emit(event: str = event, outcomes: list[tuple[bool, int]] = outcomes) -> None:
            emitted = engine.emit_event(event_name=event)
            outcomes.append((emitted.first, len(emitted.woken)))

        together(*[emit] * 4)
        assert sorted(outcomes) == [(False, 0)] * 3 + [(True, 1)]
        again = engine.claim_task(worker_id="w")
        assert again is not None
        engine.complete_run(run_id=again.run_id)
    assert engine.check() == ()
    engine.close()


@pytest.mark.usefixtures("batches")
def test_settle_cancel_and_requeue_that_race_leave_a_sound_store(path: Address) -> None:
    engine = DurableEngine(path, synchronous="NORMAL")

    def quietly(call: Callable[[], object]) -> None:
        with suppress(EngineError):  # which call is refused depends on the race
            call()

    for _ in range(rounds(path, 60)):
        ref = engine.spawn_task(name="job", params=None, max_attempts=2)
        task = engine.claim_task(worker_id="w")
        assert task is not None
        complete = partial(engine.complete_run, run_id=task.run_id, claim_token=task.claim_token)
        fail = partial(engine.fail_run, run_id=task.run_id, reason={}, claim_token=task.claim_token)
        cancel = partial(engine.cancel_task, ref.task_id)
        requeue = partial(engine.requeue_task, ref.task_id)
        together(*[partial(quietly, call) for call in (complete, fail, cancel, requeue)])
        ((count,),) = rows(path, "SELECT COUNT(*) FROM runs WHERE task_id = ?", ref.task_id)
        # At most: a failed attempt, its retry, which is cancelled, and the attempt that a requeue grants.
        assert count in (1, 2, 3)
        while engine.claim_task(worker_id="w") is not None:
            pass
    assert engine.check() == ()
    engine.close()
