"""Migration 19 gives slots, unfinished emits and the facts about waits and messages their own columns."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from dura import DurableEngine
from released.dumps import restore
from support.stores import Address, plain, rows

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
