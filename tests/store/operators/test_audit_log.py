"""The audit: an operator's action and its entry are one transaction. A refused action leaves no entry."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from dura import DurableEngine, EngineError
from support.stores.audit import audit_entries
from support.stores.claims import started
from support.stores.stores import Address, refusing, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def entries(engine: DurableEngine) -> list[dict[str, Any]]:
    return audit_entries(engine.db_path)


def test_every_action_with_an_actor_leaves_one_entry(engine: DurableEngine) -> None:
    task = started(engine)
    by: Any = {"actor": "ana", "reason": "the bank called"}
    engine.extend_claim(run_id=task.run_id, by_secs=600, **by)
    engine.cancel_task(task.task_id, **by)
    ref = engine.requeue_task(task.task_id, **by)
    delayed = engine.spawn_task(name="job", params=None, available_after=timedelta(hours=1))
    engine.wake_task(delayed.task_id, **by)
    engine.emit_event(event_name="e", payload={"n": 1}, **by)
    common = {"at": "2026-01-01T00:00:00.000000+00:00", "actor": "ana", "reason": "the bank called"}
    on_task = common | {"on_task": True}
    assert entries(engine) == [
        {
            **on_task, "action": "extend", "target": task.task_id, "run_id": task.run_id, "before": "running",
            "after": "2026-01-01T00:10:00.000000+00:00",
        },
        {
            **on_task, "action": "cancel", "target": task.task_id, "run_id": task.run_id, "before": "running",
            "after": "cancelled",
        },
        {
            **on_task, "action": "requeue", "target": task.task_id, "run_id": ref.run_id, "before": "cancelled",
            "after": "pending",
        },
        {
            **on_task, "action": "wake", "target": delayed.task_id, "run_id": delayed.run_id, "before": "sleeping",
            "after": "pending",
        },
        {**common, "action": "emit", "target": "e", "run_id": None, "before": None, "after": '{"n": 1}'},
    ]  # fmt: skip


def test_the_entry_of_a_requeue_says_which_steps_run_again(engine: DurableEngine) -> None:
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="load", fn=lambda: 1)
    for options in ({"from_step": "load"}, {"keep_checkpoints": False}):
        engine.cancel_task(task.task_id)
        engine.requeue_task(task.task_id, actor="ana", **options)
    assert [entry["after"] for entry in entries(engine)] == [
        "pending, from step 'load'",
        "pending, from scratch",
    ]


def test_an_extension_that_changes_nothing_leaves_no_entry(engine: DurableEngine) -> None:
    task = started(engine)
    engine.extend_claim(run_id=task.run_id, by_secs=1, actor="ana")
    assert entries(engine) == []


def test_programs_leave_no_entry(engine: DurableEngine, path: Address) -> None:
    task = started(engine)
    engine.extend_claim(run_id=task.run_id, by_secs=600)
    engine.emit_event(event_name="e")
    engine.cancel_task(task.task_id)
    engine.requeue_task(task.task_id)
    assert entries(engine) == []
    assert rows(path, "SELECT emitted_by FROM events") == [(None,)]


def test_an_event_names_the_operator_who_emitted_it(engine: DurableEngine, path: Address) -> None:
    engine.emit_event(event_name="e", actor="ana")
    assert rows(path, "SELECT emitted_by FROM events") == [("ana",)]


def test_an_actor_without_a_reason_is_enough(engine: DurableEngine) -> None:
    engine.emit_event(event_name="e", actor="ana")
    assert [entry["reason"] for entry in entries(engine)] == [None]


def test_what_changed_nothing_leaves_no_entry(engine: DurableEngine) -> None:
    task = started(engine)
    engine.emit_event(event_name="e")
    engine.complete_run(run_id=task.run_id)
    calls: list[Callable[[], object]] = [
        lambda: engine.emit_event(event_name="e", actor="ana"),
        lambda: engine.cancel_task(task.task_id, actor="ana"),
        lambda: engine.cancel_task(task.task_id, actor="ana", seen_run_id="other"),
        lambda: engine.requeue_task(task.task_id, actor="ana"),
        lambda: engine.wake_task(task.task_id, actor="ana"),
        lambda: engine.extend_claim(run_id=task.run_id, by_secs=5, actor="ana"),
        lambda: engine.emit_event(event_name="f", actor="ana", seen_run_id=task.run_id),
        lambda: engine.cancel_task("ghost", actor="ana"),
    ]
    for call in calls:
        try:
            call()
        except EngineError:
            continue
    assert entries(engine) == []


def test_an_entry_that_cannot_be_written_undoes_its_action(engine: DurableEngine, path: Address) -> None:
    task = started(engine)
    with refusing(path, "dura_audit", "NEW.actor = 'ana'"):
        with pytest.raises(EngineError):
            engine.cancel_task(task.task_id, actor="ana")
        with pytest.raises(EngineError):
            engine.emit_event(event_name="e", actor="ana")
    assert engine.get_task(task.task_id).state == "running"
    assert rows(path, "SELECT * FROM events") == []


def test_entries_are_in_the_order_of_the_actions(engine: DurableEngine) -> None:
    for number in range(50):
        engine.emit_event(event_name=f"e{number}", actor=f"a{number}")
    assert [entry["actor"] for entry in entries(engine)] == [f"a{number}" for number in range(50)]


def test_a_large_payload_is_named_in_short(engine: DurableEngine) -> None:
    engine.emit_event(event_name="e", payload="x" * 10_000, actor="ana")
    assert len(entries(engine)[0]["after"]) <= 500
