"""An action on many targets has one audit entry, which says how far it came, even if it was interrupted."""

import subprocess
import sys
from dataclasses import replace
from typing import Any

import pytest

from dura import DurableEngine, InvalidValue, StoreError
from dura.filters import parse
from dura.monitor import Monitor
from dura.records import AuditQuery, BulkAction, TaskQuery, Want
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.audit import audit_by_key
from support.stores.clocks import ManualClock
from support.stores.stores import Address

pytestmark = pytest.mark.server

CANCEL_ALL = """
import sys
from dataclasses import replace
from dura import DurableEngine
from dura.records import BulkAction
engine = DurableEngine(sys.argv[1])
tasks = sys.stdin.read().split()
bulk = BulkAction(actor="ana", reason="flood", about="all tasks", total=len(tasks))
for number, task in enumerate(tasks):
    engine.cancel_task(task, actor=replace(bulk, changed=number))
    print(number, flush=True)
"""


def spawned(engine: DurableEngine, count: int) -> list[str]:
    return [ref.task_id for ref in engine.spawn_many([{"name": "job", "params": n} for n in range(count)])]


def only_entry(engine: DurableEngine) -> dict[str, Any]:
    [entry] = audit_by_key(engine.db_path).values()
    assert isinstance(entry, dict)
    return entry


def changed_by(path: Address, entry: str) -> set[str]:
    with Monitor(path) as monitor:
        page = monitor.snapshot(Want(tasks=TaskQuery(where=parse(f"audit:{entry}"), limit=1000))).tasks
    assert page is not None
    return {task.task_id for task in page.tasks}


def test_many_actions_are_one_entry_and_each_target_is_found_from_it_and_it_from_each(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    engine.emit_event(event_name="before", actor="bob")
    tasks, others = spawned(engine, 450), spawned(engine, 3)
    bulk = BulkAction(actor="ana", reason="flood", about="450 tasks: name:job", total=450)
    for number, task in enumerate(tasks):
        engine.cancel_task(task, actor=replace(bulk, changed=number))
    engine.end_bulk(replace(bulk, changed=450), "cancel")
    entries = audit_by_key(engine.db_path)
    assert len(entries) == 2
    entry = entries[bulk.entry]
    assert (entry["actor"], entry["reason"], entry["target"]) == ("ana", "flood", "450 tasks: name:job")
    assert (entry["after"], entry["ended"]) == ("changed 450 of 450", "done")
    assert changed_by(path, bulk.entry) == set(tasks)
    with Monitor(path, clock=clock) as monitor:
        for task, found in ((tasks[0], 1), (tasks[-1], 1), (others[0], 0)):
            page = monitor.snapshot(Want(audit_query=AuditQuery(target=task))).audit_page
            assert page is not None
            assert len(page.entries) == found
            assert all(row.task_id is None and row.total == 450 for row in page.entries)


def test_what_was_skipped_or_refused_is_counted_and_how_it_ended_is_said(engine: DurableEngine) -> None:
    [task] = spawned(engine, 1)
    bulk = BulkAction(actor="ana", about="9 tasks", total=9, skipped=2, refused=1)
    engine.cancel_task(task, actor=bulk)
    assert only_entry(engine)["after"] == "changed 1 of 9, skipped 2, refused 1, not finished"
    engine.end_bulk(replace(bulk, changed=1, refused=3), "cancel", "stopped")
    assert only_entry(engine)["after"] == "changed 1 of 9, skipped 2, refused 3, stopped"


def test_one_that_changed_nothing_leaves_no_entry(engine: DurableEngine) -> None:
    engine.end_bulk(BulkAction(actor="ana", about="1 task", total=1, refused=1), "cancel")
    assert audit_by_key(engine.db_path) == {}


def test_the_reason_is_that_of_the_whole(engine: DurableEngine) -> None:
    [task] = spawned(engine, 1)
    with pytest.raises(InvalidValue, match="`BulkAction`, which has its own reason"):
        engine.cancel_task(task, actor=BulkAction(actor="ana", about="1 task", total=1), reason="other")


@pytest.mark.crash
@pytest.mark.parametrize("after", [1, 37, 220])
def test_killed_at_any_moment_the_entry_counts_exactly_what_was_done(path: Address, after: int) -> None:
    engine = DurableEngine(path)
    tasks = spawned(engine, 2_000)
    with forked.Popen(
        [sys.executable, "-c", CANCEL_ALL, str(path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write("\n".join(tasks))
        process.stdin.close()
        while int(process.stdout.readline()) < after:
            pass
        process.kill()
    wait_until(lambda: process.poll() is not None)
    done = engine.task_counts_by_state()["cancelled"]
    [(key, entry)] = audit_by_key(engine.db_path).items()
    assert done > after
    assert entry["after"] == f"changed {done} of 2000, not finished"
    assert len(changed_by(path, key)) == min(done, 1000)
    engine.close()


def test_a_cleanup_that_is_cut_off_says_how_much_it_removed(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.store.maintenance.delete_in_batches.BATCH", 2)
    for task in spawned(engine, 7):
        engine.cancel_task(task)
    clock.advance(1)

    def cut_off(removed: int) -> None:
        if removed == 4:
            raise StoreError("the line is dead", path=str(path))

    with pytest.raises(StoreError):
        engine.cleanup(before=clock(), actor="ana", progress=cut_off)
    assert only_entry(engine)["after"] == "removed 4, not finished"
