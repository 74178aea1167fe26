"""The engine and the reference model of limits agree after any sequence of calls."""

from random import Random

import pytest

from dura import ClaimedTask, DurableEngine
from simulations.reference_model.limits import COUNTS, Limits, spawn_limited
from support.runner.searching import usual_or_new
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.stores import rounds

pytestmark = [pytest.mark.core, pytest.mark.search, pytest.mark.server]

CALLS = 200


@pytest.mark.parametrize("seed", usual_or_new(range(5)))
def test_engine_and_model_agree_on_which_tasks_may_run(
    engine: DurableEngine, clock: ManualClock, seed: int, count: Count
) -> None:
    chance, model = Random(seed), Limits()
    ids: list[str] = []
    held: dict[int, ClaimedTask] = {}
    for _ in range(calls := rounds(engine.db_path, CALLS)):
        move = chance.choice(
            ["spawn", "claim", "claim", "settle", "operate", chance.choice(["limit", "expire"])]
        )
        if move == "spawn" or not ids:
            new = len(ids), chance.choice([*COUNTS, None]), chance.choice(["mail", "mail", "other"])
            delayed = chance.random() < 0.2
            ids.append(spawn_limited(engine, *new, delayed=delayed))
            model.spawn(*new, delayed=delayed)
        elif move in ("claim", "expire"):
            if move == "expire":
                clock.advance(1000)
                model.running.clear()
            task = engine.claim_task(worker_id="w")
            assert (None if task is None else task.params) == model.claim()
            if task is not None:
                held[task.params] = task
        elif move == "settle" and model.running:
            _settle(engine, model, held[chance.choice(sorted(model.running))], chance)
        elif move == "operate":
            number = chance.randrange(len(ids))
            _operate(engine, model, number, ids[number])
        elif move == "limit":
            model.concurrency = chance.choice([None, 1, 2])
            engine.limit_queue("mail", model.concurrency)
        assert [engine.get_task(task_id).state for task_id in ids] == list(model.states().values())
    count("calls compared with the model", calls)


def _settle(engine: DurableEngine, model: Limits, task: ClaimedTask, chance: Random) -> None:
    how = chance.choice(["completed", "failed", "retried"])
    if how == "completed":
        engine.complete_run(run_id=task.run_id)
    else:
        engine.fail_run(run_id=task.run_id, reason={}, retryable=how == "retried")
    if how == "retried":
        model.running.remove(task.params)
    else:
        model.end(task.params, how)


def _operate(engine: DurableEngine, model: Limits, number: int, task_id: str) -> None:
    if model.state(number) in ("failed", "cancelled"):
        engine.requeue_task(task_id)
        del model.ended[number]
        model.due.append(number)
    elif model.state(number) == "sleeping" and number not in model.due:
        engine.wake_task(task_id)
        model.due.append(number)
    else:
        engine.cancel_task(task_id)
        model.end(number, "cancelled")
