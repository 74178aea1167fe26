"""Tasks that are spawned by name get their limit from several workers at once, and still keep their order."""

from contextlib import closing
from datetime import timedelta

import pytest

from dura import Dura, Limit
from dura.store.claim_state.held_claim import claim_of
from dura.workers.run_handler import give_back_runs, run_handler
from support.processes.waiting import wait_until

ACCOUNT = Limit("account:{account}", 1)


@pytest.mark.parametrize("is_async", [False, True], ids=["ordinary", "async"])
@pytest.mark.parametrize("at_once", [False, True], ids=["one by one", "in one batch"])
def test_tasks_of_one_key_run_in_the_order_of_their_spawns(path, is_async, at_once):
    app, booked = Dura(path), []

    def book(account: str, number: int) -> None:
        booked.append(number)

    async def abook(account: str, number: int) -> None:
        booked.append(number)

    for name in ("credit", "debit"):
        app.task(name=name, limit=ACCOUNT)(abook if is_async else book)
    tasks = [
        {"name": "debit" if number % 3 else "credit", "params": {"account": "ada", "number": number}}
        for number in range(40)
    ]
    with closing(app.engine):
        for batch in [tasks] if at_once else [[each] for each in tasks]:
            app.engine.spawn_many(batch)
        with app.workers(4):
            wait_until(lambda: len(booked) == 40)
    assert booked == list(range(40))


def test_a_task_goes_back_if_an_earlier_one_was_returned_to_the_queue(sandbox, app, done):
    @app.task(limit=ACCOUNT)
    def book(account: str, number: int) -> None:
        done.append(number)

    sandbox.add(app)
    for number in range(2):
        app.engine.spawn_task(name="book", params={"account": "ada", "number": number})
    first, second = (app.engine.claim_task(worker_id=each) for each in "ab")
    app.engine.release_task(first.task_id)
    run_handler(app.engine, claim_of(app.engine.database, second), app.handlers()["book"])
    sandbox.drain()
    assert done == [0, 1]


def test_a_task_keeps_its_place_if_a_stopping_worker_returns_it_before_it_has_begun(sandbox, app, done):
    @app.task(limit=ACCOUNT)
    def book(account: str, number: int) -> None:
        done.append(number)

    sandbox.add(app)
    for number in range(2):
        app.engine.spawn_task(name="book", params={"account": "ada", "number": number})
    sandbox.now += timedelta(seconds=1)
    give_back_runs(app.engine, [app.engine.claim_task(worker_id="a")], 5, have_begun=False)
    sandbox.drain()
    assert done == [0, 1]
