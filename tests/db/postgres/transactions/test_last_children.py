"""The statement for turns completes children too, and leaves the last one to the shared operation, which wakes the parent."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dura import DurableEngine
from dura.db.settlement import Settlement
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.settle_and_claim import Turn, settle_and_claim
from simulations.reference_model.families import PARTS, Program
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.stores import rows

pytestmark = pytest.mark.server


def test_a_parent_wakes_when_its_last_children_end_at_the_same_time(engine: DurableEngine, path: str) -> None:
    program = Program(engine)
    program.parent.spawn(False)
    program.work("parents")
    *others, last = (claim(engine, queue="parts") for _ in range(PARTS))
    turn = Turn(
        Settlement(last.run_id, last.task_id, "parts", last.name, last.claim_token, 1, "1"),
        ClaimRequest(worker_id="w", lease_seconds=60, queues=("parents",), max_priority=None),
    )
    with ThreadPoolExecutor() as threads, engine.database.transaction():
        for other in others:
            engine.complete_run(run_id=other.run_id, claim_token=other.claim_token, result=1)
        taken = threads.submit(engine.database.write, settle_and_claim, turn)
        wait_until(lambda: taken.done() or rows(path, "SELECT 1 FROM pg_locks WHERE NOT granted"))
    assert taken.result().claim is not None
