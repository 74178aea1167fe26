"""Migration 19 gives the rows of earlier releases today's shape, and leaves damaged JSON alone.

Each test begins with a store that a release has written. Shapes that no such store has are added with SQL.
"""

import json
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import Monitor
from dura.records import ON_TASKS, FailedCall, TaskDetail, Want
from dura.store.maintenance.retention import Option, stored_rules
from dura.store.queries.read_only_backend import ReadOnlyDatabase
from dura.store.scheduling import schedules
from dura.store.steps.failure_reasons import Origin, origin_in
from dura.store.waits.events import UnfitPayload
from dura.store.waits.messages import NewMessage
from releases.stores.dumps import restore
from releases.stores.stored_schemas import schema_after_opening
from store.migrations.old_rows import EARLIER, LATER, NOW, add_task, insert, upgrade, upgraded
from support.stores.stores import Address, dump, plain, rows

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.usefixtures("shared_sessions")]

NEVER = "9999-12-31T23:59:59.999999+00:00"

Restore = Callable[[str], None]


@pytest.fixture
def written_by(path: Address) -> Restore:
    """Puts the store of a release at `path`."""
    return lambda release: restore(f"store-{release}{'' if isinstance(path, Path) else '-postgres'}", path)


def detail(path: Address, task_id: str) -> TaskDetail:
    with Monitor(path, clock=lambda: NOW) as monitor:
        found = monitor.snapshot(Want(task_id=task_id)).task
    assert found is not None
    return found


def add_state(path: Address, namespace: str, key: str, value: Any) -> None:
    text = value if isinstance(value, str) else json.dumps(value)
    insert(path, "state", namespace=namespace, key=key, value=text, updated_at=EARLIER)


def failure(step: str, **facts: Any) -> dict[str, Any]:
    return {"type": "OSError", "message": f"{step} \0 \ud83d is down", "traceback": "", "step": step} | facts


@pytest.mark.sqlite
def test_nothing_remains_that_served_programs_of_1_3_0_and_2_0_0(
    path: Address, tmp_path: Path, written_by: Restore
) -> None:
    written_by("2.13.0")
    fences = ("runs_fence", "runs_fence_2", "counters_fence", "checkpoints_kind_given")
    helpers = ("tasks_counted", "tasks_recounted", "tasks_uncounted", "runs_cause_given", "runs_cause_kept")
    with plain(path) as store:
        for trigger in (*fences, *helpers):
            store.execute(f"CREATE TRIGGER {trigger} AFTER UPDATE ON tasks BEGIN SELECT 1; END")
        store.execute("CREATE TABLE dura_fence (unused)")
        store.execute("DELETE FROM failure_counts")
        # A program of 1.3.0 has opened the file since its first upgrade.
        store.execute("DROP VIEW runs_state_available")
        store.execute("CREATE INDEX runs_state_available ON runs (state, available_at)")
        store.execute("CREATE INDEX runs_claimable ON runs (priority)")
    with upgraded(path) as engine:
        assert engine.check() == ()
    assert schema_after_opening(path) == schema_after_opening(tmp_path / "new.db")


def test_a_former_key_moves_to_its_column_and_the_kept_times_stay(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    kept = {
        "delay": None,
        "sleeps": {"a": [EARLIER, LATER], "former_key": [EARLIER, LATER]},
        "asleep_in": "a",
    }
    key = 'é "😀", "former_key": "\\u0000}'
    add_task(path, "with-key", "cancelled", kept_times=json.dumps(kept | {"former_key": key}))
    add_task(path, "without-key", "cancelled", kept_times=json.dumps(kept))
    upgrade(path)
    found = rows(path, "SELECT former_key FROM tasks WHERE former_key IS NOT NULL OR task_name = 'added'")
    assert {key for (key,) in found} == {"key_passed_on", "async_key_passed_on", key, None}
    for task_id in ("with-key", "without-key"):
        sleeps = f"SELECT step_name, sleep_since, sleep_until FROM dura_calls WHERE task_id = '{task_id}'"
        assert sorted(rows(path, sleeps)) == [("a", EARLIER, LATER), ("former_key", EARLIER, LATER)]


@pytest.mark.sqlite
def test_the_monitor_shows_a_former_key_before_the_upgrade_too(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    [(task_id,)] = rows(path, """SELECT task_id FROM tasks WHERE kept_times LIKE '%"key_passed_on"%'""")
    before = detail(path, task_id).task
    upgrade(path)
    assert before.idempotency_key == "key_passed_on"
    assert detail(path, task_id).task == before


def test_a_task_that_was_cancelled_before_format_16_keeps_its_delay(
    path: Address, written_by: Restore
) -> None:
    written_by("2.2.0")
    add_task(path, "delayed", "cancelled", due=LATER)
    add_task(path, "due", "cancelled")
    add_task(path, "waited-for-a-slot", "cancelled", due=NEVER)
    add_task(path, "waited-until-its-deadline", "cancelled", due=LATER, deadline_at=LATER)
    add_task(path, "slept", "cancelled", due=LATER, first_started_at=EARLIER)
    with upgraded(path) as engine:
        for (task_id,) in rows(path, "SELECT task_id FROM tasks WHERE task_name = 'added'"):
            engine.requeue_task(task_id)
    assert rows(
        path,
        "SELECT t.task_id, r.available_at FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run "
        "WHERE t.task_name = 'added' AND t.state != 'pending'",
    ) == [("delayed", LATER)]


def test_the_failed_calls_of_2_1_0_are_taken_from_its_runs(path: Address, written_by: Restore) -> None:
    written_by("2.1.0")
    with upgraded(path) as engine:
        assert engine.check() == ()
    tasks = rows(path, "SELECT DISTINCT task_id FROM dura_failed_calls")
    calls = [call for (task_id,) in tasks for call in detail(path, task_id).failed_calls]
    assert len(tasks) == 17
    assert {call.error_type for call in calls} == {"OSError", "GiveUp"}
    assert all(call.message and call.ended_at and call.began_at is None for call in calls)


def test_failed_calls_are_numbered_by_step_since_the_last_requeue(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    final, undo_failed = failure("b", final=True), failure("refund", final=True, cause={})
    histories: dict[str, tuple[Any, ...]] = {
        "requeued": (failure("a"), {"type": "NoStep"}, failure("b"), failure("a"), final, failure("b")),
        "undone": (failure("b"), final, final, undo_failed),
        "restarted": (failure("a"), "completed", failure("b"), "completed"),
        "restarted-long-ago": (failure("a"), None, failure("b")),
        "partly-recorded": (failure("a"), failure("a"), failure("a"), failure("a")),
        "long": tuple(failure("a") for _ in range(201)),
    }
    for task_id, ends in histories.items():
        add_task(path, task_id, *ends, restarts=int(task_id.startswith("restarted")))
    recorded = {"step_name": "a", "number": 3, "began_at": EARLIER, "ended_at": EARLIER, "error": "{}"}
    insert(
        path,
        "dura_failed_calls",
        task_id="partly-recorded",
        position=1,
        run_id="partly-recorded-3",
        **recorded,
    )
    upgrade(path)

    def short(call: FailedCall) -> str:
        return f"{call.step_name}{call.number} in run {call.run_id.rpartition('-')[2]}"

    assert {task_id: [*map(short, detail(path, task_id).failed_calls)] for task_id in histories} == {
        "requeued": ["a1 in run 1", "b1 in run 3", "a2 in run 4", "b2 in run 5", "b1 in run 6"],
        "undone": ["b1 in run 1", "b2 in run 2"],
        "restarted": ["b1 in run 3"],
        "restarted-long-ago": ["b1 in run 3"],
        "partly-recorded": ["a1 in run 1", "a2 in run 2", "a3 in run 3"],
        "long": [f"a{number} in run {number}" for number in range(2, 202)],
    }
    assert detail(path, "undone").failed_calls[0].message == failure("b")["message"]


def test_recorded_failed_calls_stay_as_they_are(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    sql = "SELECT * FROM dura_failed_calls ORDER BY task_id, position"
    before = rows(path, sql)
    upgrade(path)
    assert before
    assert rows(path, sql) == before


@pytest.mark.sqlite
def test_an_applications_views_survive_the_new_table_of_failed_calls(
    path: Address, written_by: Restore
) -> None:
    written_by("2.13.0")
    with plain(path) as store:
        store.execute("CREATE VIEW flaky AS SELECT step_name, count(*) FROM dura_failed_calls GROUP BY 1")
        store.execute("CREATE VIEW broken AS SELECT * FROM dropped_long_ago")
    before = rows(path, "SELECT * FROM flaky")
    upgrade(path)
    assert rows(path, "SELECT * FROM flaky") == before


REASONS = [
    ({"type": "DeadlineExceeded", "class": "dura.errors.DeadlineExceeded"}, "deadline"),
    ({"type": "DeadlineExceeded", "class": "cloud.DeadlineExceeded"}, "application"),
    ({"type": "DeadlineExceeded", "class": "dura.errors.GiveUp"}, "application"),
    ({"type": "DeadlineExceeded", "message": "\0 \ud83d", "size": 10**30}, "deadline"),
    ({"type": "EventTimeout", "class": None}, "timeout"),
    ({"type": "TaskFailed", "class": "dura.errors.TaskFailed", "reason": {}}, "task"),
    ({"type": "UndoFailed", "cause": {"type": "TaskFailed", "origin": "task"}}, "undoing"),
    ({"type": "TaskFailed", "origin": "application"}, None),
    ({"type": "OSError", "message": "TaskFailed"}, None),
    ({"type": ["TaskFailed"]}, None),
]
"""Failure reasons, each with the origin that the migration adds."""


def test_an_origin_is_taken_from_the_class_or_else_from_the_type(path: Address, written_by: Restore) -> None:
    written_by("2.3.0")
    for number, (reason, _) in enumerate(REASONS):
        add_task(
            path, f"added-{number}", reason, ending=f'{{"state":"failed","reason":{json.dumps(reason)}}}'
        )
    upgrade(path)
    found = rows(
        path,
        "SELECT r.failure_reason, t.ending FROM tasks t JOIN runs r ON r.task_id = t.task_id "
        "WHERE t.task_name = 'added' ORDER BY t.rowid",
    )
    expected = [reason | ({"origin": origin} if origin else {}) for reason, origin in REASONS]
    assert [json.loads(reason) for reason, _ in found] == expected
    assert [json.loads(ending)["reason"] for _, ending in found] == expected
    real = rows(path, "SELECT failure_reason FROM runs WHERE task_id NOT LIKE 'added-%' AND state = 'failed'")
    assert {origin_in(json.loads(reason)) for (reason,) in real} == {Origin.APPLICATION, Origin.UNDOING}


def test_a_retention_rule_gets_its_options(path: Address, written_by: Restore) -> None:
    written_by("2.2.0")
    rules = {
        "failed": {"retention": None, "failure_retention": 60.0},
        "both": {"retention": 30.0, "failure_retention": 60.0},
        "listed": {"retention": None, "failure_retention": 60.0, "options": ["app.failure_retention"]},
    }
    for name, rule in rules.items():
        add_state(path, "dura.retentions", name, {"app": "shop"} | rule)
    with upgraded(path) as engine:
        found = engine.database.read(stored_rules)
    assert found["own_retention"].retention == timedelta(days=30)
    assert {name: found[name].options for name in ("own_retention", *rules)} == {
        "own_retention": {Option.RETENTION},
        "failed": {Option.FAILURE_RETENTION},
        "both": {Option.RETENTION, Option.FAILURE_RETENTION},
        "listed": {Option.APP_FAILURE_RETENTION},
    }


def test_a_schedule_of_format_7_gets_nulls_and_keeps_its_params(path: Address, written_by: Restore) -> None:
    written_by("2.1.0-dev")
    name, text = rows(path, "SELECT key, value FROM state WHERE namespace = 'dura.schedules'")[0]
    alike = {"parent_id": "", "parent_step": "", "limit_key": "", "limit_count": 0}
    stored = json.loads(text)
    assert stored["task"].items() >= alike.items()
    stored["task"] |= {"params": alike, "limit_key": "crm", "limit_count": 2}
    add_state(path, "dura.schedules", "limited", stored)
    with upgraded(path) as engine:
        usual, limited = engine.database.read(
            lambda store: [schedules.read(store, key) for key in (name, "limited")]
        )
    assert usual is not None
    assert limited is not None
    assert [getattr(usual.task, field) for field in alike] == [None, None, None, None]
    assert [getattr(limited.task, field) for field in alike] == [None, None, "crm", 2]
    assert json.loads(limited.task.params) == alike


def test_audit_entries_about_tasks_say_so_and_stay_on_the_tasks_page(
    path: Address, written_by: Restore
) -> None:
    written_by("2.13.0")
    sql = "SELECT value FROM state WHERE namespace = 'dura.audit' ORDER BY key"
    before = [json.loads(value) for (value,) in rows(path, sql)]
    upgrade(path)
    assert {entry["action"] for entry in before if "on_task" not in entry} >= {"answer", "cancel", "pause"}
    with Monitor(path) as monitor:
        after = monitor.snapshot(Want(audit=1_000)).audit
    assert [json.loads(entry.value) for entry in reversed(after)] == [
        entry | {"on_task": True} if entry["action"] in ON_TASKS else entry for entry in before
    ]
    cancelled = next(entry["target"] for entry in before if entry["action"] == "cancel")
    assert "cancel" in [each.action for each in detail(path, cancelled).actions]


@pytest.mark.parametrize(
    ("before", "value", "classes"),
    [
        ('{"b": 1e-07, "a": "é", "$dura": {"class": "Zoë"}}', {"b": 1e-07, "a": "é"}, '"Zoë"'),
        ('{"$dura": {"class": "Pause"}}', {}, '"Pause"'),
        ('{"a": 1, "$dura": {"set": [], "class": "Box[int]"}}', {"a": 1, "$dura": {"set": []}}, '"Box[int]"'),
        ('{"a": "$dura", "b": {"c": 1, "class": "B"}}', {"a": "$dura", "b": {"c": 1, "class": "B"}}, None),
    ],
)
def test_the_class_of_a_message_moves_to_its_column_and_the_message_keeps_its_key(
    path: Address, written_by: Restore, before: str, value: dict[str, Any], classes: str | None
) -> None:
    written_by("2.13.0")
    add_task(path, "chat", "completed")
    insert(path, "dura_messages", task_id="chat", number=1, topic="t", sent_at=EARLIER, value=before)
    outcome = {"task_id": "chat", "updated_at": EARLIER}
    insert(path, "checkpoints", checkpoint_name="next", kind="message", state=before, **outcome)
    insert(path, "checkpoints", checkpoint_name="ask", kind="answer", state='{"class": "Reject"}', **outcome)
    upgrade(path)
    of_step = "SELECT state, classes FROM checkpoints WHERE task_id = 'chat' AND checkpoint_name = ?"
    [(text, names)] = rows(path, "SELECT value, classes FROM dura_messages WHERE task_id = 'chat'")
    assert (list(json.loads(text).items()), names) == (list(value.items()), classes)
    assert rows(path, of_step, "next") == [(text, names)]
    assert rows(path, of_step, "ask")[0][1] == '"Reject"'
    assert NewMessage("chat", "t", text, classes=names).identity(begun_before_3=True) == before


def test_only_a_payload_that_its_task_refuses_is_unchecked(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    upgrade(path)
    records = rows(path, "SELECT task_id, unfit_payload FROM runs WHERE unfit_payload IS NOT NULL")
    refused = {(task_id, UnfitPayload(**json.loads(text)).step) for task_id, text in records}
    assert refused
    assert set(rows(path, "SELECT task_id, checkpoint_name FROM checkpoints WHERE unchecked = 1")) == refused


def test_undo_steps_and_marks_move_to_rows_of_calls(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    owed = '{"steps": ["refund", "release"], "after": "ship", "open": [], "hung": false}'
    ending = '{"state":"failed","reason":{"type": "OSError", "in_doubt": ["order post"]},"intact":true}'
    add_task(path, "order", "{}", owed=owed, ending=ending)
    marks = {
        "ship": "null",
        "mail": '"repeated"',
        "post": '"doubted"',
        "the work that this copy keeps from task 7": "1",
    }
    for step, value in marks.items():
        name, state = f"begins irreversible step: {step}", f'{{"returned": {value}}}'
        insert(
            path,
            "checkpoints",
            task_id="order",
            checkpoint_name=name,
            state=state,
            updated_at=EARLIER,
            kind="write",
        )
    upgrade(path)
    calls = "SELECT step_name, undo_position, effect, doubt FROM dura_calls WHERE task_id = 'order' ORDER BY step_name"
    assert rows(path, calls) == [
        ("", None, None, None),
        ("mail", None, "begun", "open"),
        ("post", None, "begun", "dismissed"),
        ("refund", 1, None, None),
        ("release", 2, None, None),
        ("ship", None, "begun", None),
    ]
    assert rows(path, "SELECT copied_from FROM tasks WHERE task_id = 'order'") == [("7",)]
    assert rows(path, "SELECT 1 FROM checkpoints WHERE checkpoint_name LIKE 'begins irreversible%'") == []


def test_damaged_json_stays_as_it_is(path: Address, written_by: Restore) -> None:
    written_by("2.13.0")
    upgradable = (
        '{"former_key": "k", "step": "a", "type": "TaskFailed", "reason": {"type": "TaskFailed"}, "retention": 1, '
        '"task": {"parent_id": "", "limit_key": ""}, "action": "cancel"'
    )
    damages = [upgradable, f"{upgradable}, }}", f"[{upgradable}}}]", "", "7", "null", "{}", "[" * 100_000]
    for number, text in enumerate(damages):
        add_task(path, f"damaged-{number}", text, kept_times=text, ending=text, owed=text)

    def damaged_rows() -> dict[str, list[list[Any]]]:
        # Only texts are compared, because the migration adds columns with NULLs and flags.
        return {
            table: [
                [cell for cell in row if isinstance(cell, str)] for row in found if "damaged-" in str(row)
            ]
            for table, found in dump(path).items()
            if "damaged-" in str(found)
        }

    before = damaged_rows()
    upgrade(path)
    assert damaged_rows() == before


@pytest.mark.parametrize(
    ("name", "run"),
    [
        ("v1.2-3", "2026-03-01T00:00:00+00:00"),
        ("digest:ada@example.com", EARLIER),
        ("digest:ada@example.com", f"{'0a' * 16}@{EARLIER}"),
    ],
)
def test_a_scheduled_task_gets_the_name_of_its_schedule(
    written_by: Restore, path: Address, name: str, run: str
) -> None:
    written_by("2.13.0")
    [(task_id,)] = rows(path, "SELECT min(task_id) FROM tasks WHERE state = 'sleeping'")
    with plain(path) as store:
        store.execute(
            "UPDATE tasks SET idempotency_key = ?, scheduled_for = ? WHERE task_id = ?",
            (f"schedule:{name}@{run}", EARLIER, task_id),
        )
    with upgraded(path) as engine:
        added = engine.database.read(lambda each: schedules.added_page(each, "", "", 10))
    assert rows(path, f"SELECT schedule FROM tasks WHERE task_id = '{task_id}'") == [(name,)]
    assert ("once", "wait") in [(each.timing.missed, each.timing.overlap) for _, each in added if each]


def test_the_copy_of_a_dry_run_has_the_calls_that_an_upgrade_gives(
    path: Address, written_by: Restore
) -> None:
    written_by("2.13.0")
    calls = "SELECT task_id, step_name, failures, begun_at FROM dura_calls"
    with closing(ReadOnlyDatabase(str(path), clock=lambda: NOW)) as store:
        copied = store.read(lambda connection: connection.execute(calls).fetchall())
    upgrade(path)
    assert any(failures for _, _, failures, _ in copied)
    assert set(copied) == set(rows(path, calls))
