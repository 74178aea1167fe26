"""Every way to claim leaves out a run that has lent its queue's slot, and leaves the slot to it afterwards."""

import pytest

from dura.store.claims.settle_and_claim import Turn, settle_and_claim
from support.scenarios.blocking import REQUEST, begin_wait, end_wait

CLAIMS = {
    # On PostgreSQL, the first of these takes the hot path, and the second the general operation.
    "in one statement": lambda engine: engine.database.write(settle_and_claim, Turn(None, REQUEST)).claim,
    "in a transaction": lambda engine: engine.database.write(
        lambda tx: settle_and_claim(tx, [Turn(None, REQUEST)])[0].claim
    ),
}


@pytest.mark.parametrize("claim", CLAIMS.values(), ids=CLAIMS)
def test_a_waiting_run_lends_its_slot_and_gets_the_next_free_one(engine, claim):
    engine.limit_queue("default", 1)
    _, child, *_ = engine.spawn_many([{"name": "job", "params": {}}] * 4)
    parent = claim(engine)
    assert claim(engine) is None
    wait = begin_wait(engine, parent, child.task_id)
    first = claim(engine)
    assert (first.task_id, claim(engine)) == (child.task_id, None)
    engine.complete_run(run_id=first.run_id, claim_token=first.claim_token, result=1)
    second = claim(engine)
    assert end_wait(engine, wait) is None
    engine.complete_run(run_id=second.run_id, claim_token=second.claim_token, result=2)
    assert claim(engine) is None
    assert end_wait(engine, wait) is not None
    assert claim(engine) is None


@pytest.mark.parametrize("claim", CLAIMS.values(), ids=CLAIMS)
def test_the_wait_of_a_lost_claim_lends_nothing(engine, claim):
    engine.limit_queue("default", 1)
    _, child = engine.spawn_many([{"name": "job", "params": {}}] * 2)
    begin_wait(engine, parent := claim(engine), child.task_id)
    engine.release_task(parent.task_id)
    assert (claim(engine).task_id, claim(engine)) == (parent.task_id, None)
