"""Migration 19 gives slots, unfinished emits and the facts about waits and messages their own columns."""

import json
from pathlib import Path

import pytest

from dura import DurableEngine
from releases.stores.dumps import restore
from support.stores.stores import Address, plain, rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]

NOW = "2026-03-01T00:00:00.000000+00:00"


@pytest.fixture
def old(path: Address) -> Address:
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)
    return path


def put_state(path: Address, namespace: str, values: dict[str, str]) -> None:
    with plain(path) as store:
        store.execute("DELETE FROM state WHERE namespace = ?", (namespace,))
        for key, value in values.items():
            sql = "INSERT INTO state (namespace, key, value, updated_at) VALUES (?, ?, ?, ?)"
            store.execute(sql, (namespace, key, value, NOW))


def test_slots_and_unfinished_emits_leave_the_state(old: Address) -> None:
    slot = {"limit_key": "größe", "task_id": "t", "worker": "w", "token": 3}
    slots = {
        "a": json.dumps(slot | {"has_skipped": True}),
        "a for ancestors": json.dumps(slot | {"limit_key": "", "for_ancestors": True, "run_id": "a"}),
        "b": json.dumps({"limit_key": "k", "task_id": "", "worker": "", "token": 0}),
        "cut": '{"limit_key": ',
        "wrong": json.dumps(slot | {"token": "x"}),
    }
    put_state(old, "dura.slots", slots)
    put_state(old, "dura.cancels", {"b": '"slot"'})
    put_state(old, "dura.wakes", {"paid": json.dumps([NOW, 7]), "cut": "["})
    DurableEngine(old).close()
    columns = "kind, holder, limit_key, task_id, worker, token, renewed_at, has_skipped"
    assert sorted(rows(old, f"SELECT {columns} FROM dura_slots")) == [
        ("ancestors", "a", "", "t", "w", 3, NOW, 0),
        ("held", "a", "größe", "t", "w", 3, NOW, 1),
        ("reserved", "b", "k", "", "", 0, NOW, 0),
    ]
    chores = rows(old, "SELECT subject, cursor FROM dura_chores WHERE kind = 'wake'")
    assert sorted(chores) == [("cut", 0), ("paid", 0)]
    assert not rows(
        old, "SELECT 1 FROM state WHERE namespace IN ('dura.slots', 'dura.cancels', 'dura.wakes')"
    )


def test_a_held_slot_keeps_a_key_with_unusual_characters(old: Address) -> None:
    key = 'a "b" \\u0000 😀' + ("\0c" if isinstance(old, Path) else "")
    [(run, task)] = rows(old, "SELECT run_id, task_id FROM runs WHERE state = 'cancelled' LIMIT 1")
    with plain(old) as store:
        store.execute("UPDATE tasks SET limit_key = ?, limit_count = 1 WHERE task_id = ?", (key, task))
    slot = {"limit_key": key, "task_id": task, "worker": "w", "token": 1}
    put_state(old, "dura.slots", {run: json.dumps(slot, ensure_ascii=False)})
    DurableEngine(old).close()
    assert rows(old, "SELECT holder, limit_key FROM dura_slots WHERE kind = 'held'") == [(run, key)]


def test_each_wait_gets_the_kind_and_the_subject_that_its_event_names(old: Address) -> None:
    [(run, task)] = rows(old, "SELECT run_id, task_id FROM waits ORDER BY rowid LIMIT 1")
    expected = {
        "dura.sleep": ("sleep", ""),
        "dura.poll": ("poll", ""),
        "dura.ended:abc": ("task", "abc"),
        f"dura.children:{task}/round 1/resize": ("children", "round 1/resize"),
        f"dura.message:{task}/a/b:c": ("message", "a/b:c"),
        "dura.limit:user:7/8": ("limit", "user:7/8"),
        "dura.rate:api": ("rate", "api"),
        "paid:dura.ended:7": ("event", ""),
        "dura.polling": ("event", ""),  # dura 1.3.0 reserved no names.
        f"dura.children:{task}/größe: 100%_'/": ("children", "größe: 100%_'/"),
    }
    if isinstance(old, Path):
        expected |= {"dura.limit:ä\0b": ("limit", "ä\0b"), f"dura.children:{task}/ä\0b": ("children", "ä\0b")}
    with plain(old) as store:
        for event in expected:
            sql = "INSERT INTO waits (run_id, step_name, task_id, event_name) VALUES (?, ?, ?, ?)"
            store.execute(sql, (run, f"added {event}", task, event))
    DurableEngine(old).close()
    found = rows(old, "SELECT event_name, kind, subject FROM waits WHERE step_name LIKE 'added %'")
    assert {event: (kind, subject) for event, kind, subject in found} == expected


def test_the_limits_of_an_answer_leave_the_column_for_payloads(old: Address) -> None:
    forms = "SELECT event_name, {} FROM waits WHERE {} IS NOT NULL AND question IS {} NULL"
    answers = rows(old, forms.format("payload_form", "payload_form", "NOT"))
    payloads = rows(old, forms.format("payload_form", "payload_form", ""))
    DurableEngine(old).close()
    assert answers
    assert sorted(rows(old, forms.format("answer_form", "answer_form", "NOT"))) == sorted(answers)
    left = rows(old, "SELECT event_name, payload_form FROM waits WHERE payload_form IS NOT NULL")
    assert sorted(left) == sorted(payloads)


def test_a_task_that_sent_a_message_is_told_from_an_operator(old: Address) -> None:
    [(sender,)] = rows(
        old, "SELECT DISTINCT substr(sent_by, 6) FROM dura_messages WHERE sent_by LIKE 'task %' LIMIT 1"
    )
    with plain(old) as store:
        store.execute("UPDATE dura_messages SET sent_by = 'task force' WHERE sent_by = 'ada'")
    DurableEngine(old).close()
    senders = set(rows(old, "SELECT sent_by, sender_id FROM dura_messages"))
    assert {("task force", None), (None, sender)} <= senders
    assert {by for by, _ in senders} == {"task force", None}
