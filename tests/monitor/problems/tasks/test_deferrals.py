"""The advice for tasks that do not fit the code is the same whether their note stands for one reason or for several."""

from functools import partial

import pytest

from dura import Monitor
from dura.base.states import UnfitKind
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura.store.claims.settle import defer

NOTES = [
    (UnfitKind.UNDO_STEP, "the undo step 'refund' waits, because of a Card", "compatible code", False),
    (UnfitKind.PAYLOAD, "the payload of its event is not a Card", "replace the payload", False),
    (None, "the result is not a Card, whose __post_init__ raised", "compatible code", True),
    (None, "the undo step is not an int", "compatible code", True),
]


@pytest.mark.parametrize("reasons", [1, 2])
@pytest.mark.parametrize(("kind", "note", "advice", "may_cancel"), NOTES)
def test_cancelling_is_advised_only_where_it_helps(engine, clock, reasons, kind, note, advice, may_cancel):
    ids = [engine.spawn_task(name="order", params={}).task_id for _ in range(reasons)]
    for _ in range(4):
        clock.advance(60)
        for _ in ids:
            task = engine.claim_task(worker_id="worker")
            unfit = f"{note} ({ids.index(task.task_id)})"
            engine.database.write(partial(defer, run_id=task.run_id, token=None, unfit=unfit, kind=kind))
    with Monitor(engine.db_path, clock=clock) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), clock())
    [problem] = [each for each in found if each.kind == "cannot_run"]
    assert ("for example" in problem.sentence) == (reasons > 1)
    assert advice in problem.advice
    assert ("cancel" in problem.advice, "cancel" in problem.actions) == (may_cancel, may_cancel)
