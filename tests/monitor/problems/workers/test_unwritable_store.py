"""What people see of the outcomes and facts that only a replay needs: writes between steps, and stored exceptions."""

import json
from functools import partial

import pytest

from dura import ActionRefused, Monitor
from dura.base.states import OutcomeKind
from dura.monitor.format.cells import plain
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import Want
from dura.records.step_outcomes import Stored
from dura.store.steps.checkpoint_rows import write
from support.stores.claims import started
from support.stores.stores import rows

EXCEPTION = {"classes": ["shop:Refused"], "args": ["hunter2"]}


def store(engine, task, name, kind, value):
    outcome = Stored(json.dumps(value), kind=kind)
    engine.database.write(
        partial(write, task_id=task.task_id, step=name, outcome=outcome, run_id=task.run_id)
    )


def look(engine, task, **parts):
    with Monitor(engine.db_path, clock=engine.now) as monitor:
        return monitor.snapshot(Want(task_id=task.task_id, **parts))


def test_a_write_is_shown_but_is_no_step_and_takes_no_time(engine, clock):
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="pay", fn=lambda: 1)
    clock.advance(2)
    store(engine, task, "emit('sold')", OutcomeKind.WRITE, {"returned": True})
    clock.advance(3)
    store(engine, task, "nap", None, None)
    store(
        engine,
        task,
        f"cancel('{task.task_id}') #2",
        OutcomeKind.WRITE,
        {"refused": {"message": "it has ended"}},
    )
    store(engine, task, "add_schedule('nightly')", OutcomeKind.WRITE, {"returned": None})
    detail = look(engine, task).task
    assert detail.task.steps_done == 2
    assert [step.seconds for step in detail.checkpoints[1:]] == [None, 5, None, None]
    lines = [[plain(fact.label), plain(fact.value)] for fact in page_facts(detail, clock())]
    assert [line for line in lines if line[0].startswith("→")] == [
        ["→ emit('sold')", "returned true"],
        [f"→ cancel('{task.task_id[-8:]}') #2", "refused: it has ended"],
        ["→ add_schedule('nightly')", "done"],
    ]


def test_a_requeue_keeps_a_write_and_drops_the_failure_before_it(engine):
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="pay", fn=lambda: 1)
    store(
        engine,
        task,
        "ship",
        OutcomeKind.FAILURE,
        {"dura.failed": {"type": "E", "message": "", "attempts": 1}},
    )
    store(engine, task, "emit('gave up')", OutcomeKind.WRITE, {"returned": True})
    engine.fail_run(run_id=task.run_id, reason={"type": "GiveUp"}, retryable=False)
    rows(engine.db_path, "UPDATE tasks SET undoes = 1")  # As a task with a context has it.
    with pytest.raises(ActionRefused, match=r"Finished steps: 'pay', 'ship'\.$"):
        engine.requeue_task(task.task_id, from_step="pack")
    engine.requeue_task(task.task_id)
    assert [step.name for step in look(engine, task).task.checkpoints] == ["pay", "emit('gave up')"]


def test_a_monitor_returns_no_stored_exception_and_groups_failures_without_it(engine):
    failure = {"type": "Refused", "message": "no"}
    stored = failure | {"exception": EXCEPTION}
    other = started(engine)
    engine.fail_run(run_id=other.run_id, reason=failure, retryable=False)
    task = started(engine)
    store(engine, task, "pay", OutcomeKind.FAILURE, {"dura.failed": stored})
    store(engine, task, "refund", OutcomeKind.UNDO_FAILURE, {"dura.failed": stored})
    store(engine, task, "result of mail", OutcomeKind.FAILED_RESULT, {"state": "failed", "value": stored})
    store(engine, task, "emit('sold')", OutcomeKind.WRITE, {"refused": stored})
    engine.fail_run(run_id=task.run_id, reason=stored | {"cause": stored}, retryable=False)
    seen = look(engine, task, failures=5, failure_groups="error")
    assert "hunter2" not in repr(seen)
    assert json.loads(seen.task.attempts[0].failure_reason) == failure | {"cause": failure}
    assert json.loads(seen.task.checkpoints[0].value) == {"dura.failed": failure}
    assert [(group.key, group.tasks) for group in seen.failure_groups.groups] == [("Refused", 2)]


def test_an_applications_own_key_of_that_name_is_shown(engine):
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="parse", fn=lambda: {"exception": EXCEPTION})
    engine.fail_run(run_id=task.run_id, reason={"exception": {"code": 7}}, retryable=False)
    detail = look(engine, task).task
    assert json.loads(detail.checkpoints[0].value) == {"exception": EXCEPTION}
    assert json.loads(detail.attempts[0].failure_reason) == {"exception": {"code": 7}}
