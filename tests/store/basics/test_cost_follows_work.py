"""Pausing a queue and waking sleepers cost nothing for work that they do not concern."""

from datetime import timedelta
from itertools import count

import pytest

from dura import Dura, DurableEngine, Limit
from dura.db.transaction import DueCheckTimer
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows, trace

pytestmark = pytest.mark.server


@pytest.mark.parametrize("only_running", [False, True])
def test_pausing_and_resuming_take_no_statement_for_keys_of_other_queues(
    engine: DurableEngine, path: Address, only_running: bool
) -> None:
    app = Dura(path)
    app.use(engine)

    @app.task(queue="sync", limit=Limit("{customer}", 1, only_running=only_running))
    def sync(customer: int) -> None: ...

    costs = []
    for customers in (range(2), range(2, 30)):
        with app.transaction() as tx:
            for customer in [*customers, *customers]:
                tx.spawn(sync, customer)
        statements: list[str] = []
        trace(engine, statements.append)
        assert engine.pause_queue("mail")
        assert engine.resume_queue("mail")
        trace(engine, None)
        costs.append(sum("waits" in each or "tasks" in each for each in statements))
    assert costs[0] == costs[1] > 0


def test_workers_claim_between_two_slow_checks_for_sleepers(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.store.claims.wake_due_runs._BATCH", 5)
    # By this stopwatch, each check takes a second.
    engine.database.due_timer = DueCheckTimer(count().__next__)
    for _ in range(15):
        engine.spawn_task(name="job", params=None, available_after=timedelta(seconds=1))
    woken = []
    for seconds in (1, 1, 0.02, 0.02, 0.02):
        clock.advance(seconds)
        claim(engine)
        woken.append(rows(path, "SELECT count(*) FROM runs WHERE state != 'sleeping'")[0][0])
    assert woken == [5, 5, 5, 5, 10]
