"""Migration 19 moves what a task's calls have recorded out of names and JSON, into columns."""

import json

import pytest

from dura.errors import ActionRefused
from dura.store.steps import once_steps
from dura.store.steps.checkpoints import Holder
from dura.store.undo import undo_question
from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, LATER, add_task, insert, upgrade, upgraded
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.usefixtures("shared_sessions")]


@pytest.fixture(autouse=True)
def _old_store(path: Address) -> None:
    restore("store-2.13.0-postgres" if isinstance(path, str) else "store-2.13.0", path)


def test_kept_times_become_rows_of_calls(path: Address) -> None:
    sleeps = {'a "1"': [EARLIER, LATER], "b": [EARLIER, LATER], "damaged": 7}
    kept = {"delay": [EARLIER, LATER], "sleeps": sleeps, "asleep_in": 'a "1"', "requeued_for": EARLIER}
    add_task(path, "cancelled", "cancelled", kept_times=json.dumps(kept))
    add_task(path, "completed", "completed", kept_times=json.dumps(kept))
    with upgraded(path) as engine:
        saved = "SELECT task_id, step_name, sleep_since, sleep_until, is_asleep FROM dura_calls"
        assert sorted(rows(path, f"{saved} WHERE task_id IN ('cancelled', 'completed')")) == [
            ("cancelled", "", EARLIER, LATER, None),
            ("cancelled", 'a "1"', EARLIER, LATER, 1),
            ("cancelled", "b", EARLIER, LATER, None),
        ]
        added = "SELECT requeued_for, kept_times FROM tasks WHERE task_name = 'added'"
        assert rows(path, added) == [(EARLIER, None)] * 2
        engine.requeue_task("cancelled")
    assert rows(path, "SELECT available_at FROM runs WHERE task_id = 'cancelled' AND attempt = 2") == [
        (LATER,)
    ]


def test_where_a_function_was_moves_to_the_row_without_a_name(path: Address) -> None:
    add_task(path, "hung", "{}", owed='{"steps": [], "after": "pay", "open": ["ship"], "hung": true}')
    add_task(path, "early", "{}", owed='{"steps": [], "after": null}')
    upgrade(path)
    owed = "SELECT step_name, tried, last_finished, open_calls, COALESCE(hung, 0) FROM dura_calls"
    assert rows(path, f"{owed} WHERE task_id = 'hung'") == [("", 0, "pay", '["ship"]', 1)]
    assert rows(path, f"{owed} WHERE task_id = 'early'") == [("", 0, None, "[]", 0)]
    assert rows(path, "SELECT 1 FROM tasks WHERE owed IS NOT NULL AND state != 'completed'") == []


def test_outcomes_say_what_their_calls_were(path: Address) -> None:
    task_id = "0123456789abcdef" * 2
    add_task(path, task_id, "completed")
    expected = {
        ("emit('paid')", "write"): "emit",
        ("patched('v2')", "write"): "patch",
        ("cancel('7')", "write"): None,
        ("send 'once' to 7", None): "send",
        (f"paid:{task_id}", None): "event",
        (f"late:{task_id[-8:]}", "timeout"): "event",
        ("patched(by hand)", None): None,
    }
    for name, kind in expected:
        insert(path, "checkpoints", task_id=task_id, checkpoint_name=name, kind=kind, updated_at=EARLIER)
    upgrade(path)
    found = rows(path, f"SELECT checkpoint_name, kind, call FROM checkpoints WHERE task_id = '{task_id}'")
    assert {(name, kind): call for name, kind, call in found} == expected


def test_a_question_gets_the_steps_in_doubt_of_its_failed_run(path: Address) -> None:
    add_task(path, "order", {"type": "OSError", "in_doubt": ["order ship it", "child pay"]})
    question = json.dumps({"question": "Has 'é' happened?", "failed_run": "order-1"})
    wait = {"run_id": "order-1", "task_id": "order", "step_name": "dura.undo", "event_name": "dura.answer:1"}
    insert(path, "waits", question=question, **wait)
    with upgraded(path) as engine:
        asking = engine.database.read(lambda connection: undo_question.find(connection, "order"))
    assert asking is not None
    assert asking.doubts == [("order", "ship it"), ("child", "pay")]


@pytest.mark.parametrize("keeps_steps", [True, False])
def test_a_step_that_a_replaced_task_has_finished_is_in_doubt(path: Address, keeps_steps: bool) -> None:
    add_task(path, "second", "cancelled", earlier_calls=json.dumps({"charge": ["first", EARLIER]}))
    with upgraded(path) as engine:
        engine.requeue_task("second", keep_checkpoints=keeps_steps)
        rows(path, "UPDATE runs SET priority = 1000 WHERE task_id = 'second'")
        task = engine.claim_task(worker_id="w")
        assert task is not None
        assert task.task_id == "second"
        holder, names = Holder(task.run_id, task.claim_token or 0), ["charge", "pay"]
        may_call = engine.database.write(lambda tx: once_steps.begin(tx, holder, "pay", names, None))
        doubt = engine.database.read(lambda connection: once_steps.find(connection, "second", names))
    assert doubt is not None
    assert may_call != keeps_steps
    assert (doubt.begun_at == EARLIER, "in task first" in str(doubt.error)) == (keeps_steps, keeps_steps)


def test_a_copy_of_a_copy_names_its_own_original_and_its_kept_work_has_no_name(path: Address) -> None:
    kept = "the work that this copy keeps from task "
    ending = {"state": "cancelled", "reason": None, "undone": True, "irreversible": [f"{kept}second"]}
    add_task(path, "third", "cancelled", ending=json.dumps(ending))
    for original in ("second", "zeroth"):
        mark = {"checkpoint_name": f"begins irreversible step: {kept}{original}", "kind": "write"}
        insert(
            path, "checkpoints", task_id="third", state='{"returned": "finished"}', updated_at=EARLIER, **mark
        )
    noted = {"kind": "irreversible", "step_name": f"{kept}second", "restarts": 0, "noted_at": EARLIER}
    insert(path, "dura_discrepancies", task_id="third", **noted)
    with upgraded(path) as engine, pytest.raises(ActionRefused, match="repeat the work of the original task"):
        engine.requeue_task("third", allow=["*"])
    assert rows(path, "SELECT copied_from FROM tasks WHERE task_id = 'third'") == [("second",)]
    assert rows(path, "SELECT step_name FROM dura_discrepancies WHERE task_id = 'third'") == [("",)]


def test_an_answer_about_a_step_does_not_hold_for_a_child_that_went_on(path: Address) -> None:
    reason = {"type": "OSError", "in_doubt": ["stopped ship", "requeued ship"]}
    add_task(path, "order", "{}", ending=json.dumps({"state": "failed", "reason": reason, "undone": True}))
    add_task(path, "stopped", "cancelled", parent_id="order", parent_step="first")
    add_task(path, "requeued", "{}", "cancelled", parent_id="order", parent_step="second")
    rows(path, "UPDATE tasks SET state = 'pending', terminal_at = NULL WHERE task_id = 'requeued'")
    rows(path, "UPDATE runs SET state = 'pending' WHERE run_id = 'requeued-2'")
    mark = {"checkpoint_name": "begins irreversible step: ship", "state": '{"returned": "doubted"}'}
    for child in ("stopped", "requeued"):
        insert(path, "checkpoints", task_id=child, kind="write", updated_at=EARLIER, **mark)
    upgrade(path)
    doubted = (
        "SELECT task_id, doubt FROM dura_calls WHERE task_id IN ('stopped', 'requeued') ORDER BY task_id"
    )
    assert rows(path, doubted) == [("requeued", "asked"), ("stopped", "dismissed")]
