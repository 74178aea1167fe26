"""Migration 19 moves the audit log into its own tables, and every entry reads as it did before."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from dura import DurableEngine, Monitor
from dura.records import AuditQuery, AuditRow, BulkAction, Want
from releases.stores.dumps import restore
from support.stores.stores import Address, plain, rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]

AT = "2026-03-01T00:00:00.000000+00:00"
ENTRY = {
    "at": AT, "actor": "zoë", "action": "set", "target": "a/b", "run_id": None, "before": '"\\u0000"',
    "after": "1", "reason": "\U0001f480",
}  # fmt: skip
BULK = ENTRY | {"total": 3, "changed": 2, "skipped": 1, "refused": 0, "ended": "done", "each": None}


def upgraded_with(path: Address, entries: dict[str, str], targets: dict[str, str]) -> None:
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)
    with plain(path) as store:
        for namespace, values in (("dura.audit", entries), ("dura.audit.targets", targets)):
            for key, value in values.items():
                store.execute("INSERT INTO state VALUES (?, ?, ?, ?)", (namespace, key, value, AT))
    with closing(DurableEngine(path)) as engine:
        assert engine.upgrade_report
    assert rows(path, "SELECT key FROM state WHERE namespace LIKE 'dura.audit%'") == []


def found(path: Address, target: str | None = None) -> dict[str, AuditRow]:
    with Monitor(path) as monitor:
        page = monitor.snapshot(Want(audit_query=AuditQuery(target=target))).audit_page
    assert page is not None
    return {entry.key: entry for entry in page.entries}


def test_an_ordinary_entry_is_stored_only_in_columns(path: Address) -> None:
    entries = {"z1": json.dumps(ENTRY), "z2": json.dumps(BULK | {"on_task": True})}
    upgraded_with(path, entries, {"z2:0000": '["first"]', "z2:0001": '["second"]', "z2:0002": "[damaged"})
    assert {key: found(path)[key].value for key in entries} == entries
    assert rows(path, "SELECT entry_id FROM dura_audit WHERE entry_id > 'z' AND original IS NOT NULL") == []
    assert (found(path)["z1"].reason, found(path)["z2"].total) == (ENTRY["reason"], 3)
    assert [list(found(path, target)) for target in ("first", "second")] == [["z2"], ["z2"]]


def test_an_entry_that_columns_cannot_reproduce_keeps_its_text(path: Address) -> None:
    changes = [{"reason": "a\0b"}, {"target": "\udc80"}, {"after": "\ud800"}, {"at": "earlier"}, {"more": 1}]
    changes += [{"reason": "data\udc80"}, {"reason": "\ud83d\n"}]
    texts = [json.dumps(ENTRY | each) for each in changes]
    texts += ["not json", "", "[1]", "7", '{"actor": 7, "target": null, "total": 1e999}']
    entries = {f"z{number:02}": text for number, text in enumerate(texts)}
    upgraded_with(path, entries, {})
    assert {key: entry.value for key, entry in found(path).items() if key in entries} == entries
    assert found(path)["z00"].reason == "a\ufffdb"
    assert [found(path)[key].actor for key in ("z01", "z07", "z11")] == ["zoë", "", "7"]
    assert rows(path, "SELECT * FROM dura_audit")  # Every value can be decoded.


@pytest.mark.parametrize("text", ["a\0b", "a\udc80b"], ids=["nul", "surrogate"])
def test_text_that_no_column_can_hold_does_not_stop_an_action(
    engine: DurableEngine, path: Address, text: str
) -> None:
    task = engine.spawn_task(name="job", params=None)
    engine.cancel_task(task.task_id, actor=BulkAction(actor="ana", about=text, total=1))
    assert [entry.target for entry in found(path).values()] == ["a\ufffdb"]
