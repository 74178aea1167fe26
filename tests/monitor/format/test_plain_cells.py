"""Lists say in words what their records hold in the engine's own form. A pipe still gets ids and keys in full."""

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from dura import DurableEngine
from dura.base.reserved_names import schedule_key
from dura.monitor import Monitor
from dura.monitor.format.cells import plain, progress
from dura.monitor.format.format_values import NOTHING
from dura.monitor.format.table import CellContext, Table, want_all
from dura.monitor.lists.store.workers import WORKERS
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES
from dura.monitor.lists.tasks.tasks import TASKS, next_cell
from dura.monitor.task.header import summary
from dura.records import Snapshot, Want
from support.stores.clocks import ManualClock
from support.stores.stores import Address

KEY = schedule_key("nightly", "2026-03-02T02:00:00+00:00")
WORKER_IDS = ["vm:108:worker_0~00000a", "vm:108:worker_0~00000b", "vm:108:worker_1~00000b", "mine~00000c"]


@pytest.fixture
def snapshot(path: Address, engine: DurableEngine, clock: ManualClock) -> Snapshot:
    for place, worker_id in enumerate(WORKER_IDS):
        engine.spawn_task(name="report", params=None, idempotency_key=None if place else KEY)
        assert engine.claim_task(worker_id=worker_id)
    engine.database.write(
        lambda tx: tx.execute("UPDATE tasks SET schedule = 'nightly' WHERE idempotency_key = ?", (KEY,))
    )
    with Monitor(path, clock=clock) as monitor:
        return monitor.snapshot(want_all((TASKS, LEASES, WORKERS), 10))


def column(table: Table[Any], label: str, snapshot: Snapshot, *, piped: bool = False) -> list[str]:
    [shown] = [each for each in table.columns if each.label == label]
    context = CellContext(snapshot, full_ids=piped)
    return sorted(plain(shown.cell(row, context)).removeprefix("✗ gone ") for row in table.records(snapshot))


def test_a_worker_is_named_without_the_number_of_its_pool(snapshot: Snapshot) -> None:
    names = ["mine~00000c", "vm:108:worker_0 pool 1", "vm:108:worker_0 pool 2", "vm:108:worker_1"]
    assert column(WORKERS, "WORKER", snapshot) == names
    assert column(LEASES, "WORKER", snapshot) == ["mine~00000c", *["vm:108"] * 3]
    for table in (WORKERS, LEASES):
        assert column(table, "WORKER", snapshot, piped=True) == sorted(WORKER_IDS)


def test_the_task_of_a_schedule_says_that_it_was_scheduled(snapshot: Snapshot) -> None:
    assert "report scheduled" in column(TASKS, "TASK", snapshot)
    assert f"report {KEY}" in column(TASKS, "TASK", snapshot, piped=True)


@pytest.mark.parametrize(
    ("state", "done", "declared", "said"),
    [
        ("running", 1, True, "███░░░ 1/2"),
        ("running", 1, False, "1 done"),
        ("running", 3, False, "3 done"),
        ("completed", 2, True, "2 done"),
    ],
)
def test_only_declared_steps_that_are_under_way_have_a_bar(
    snapshot: Snapshot, state: str, done: int, declared: bool, said: str
) -> None:
    task = TASKS.records(snapshot)[0]
    task = replace(task, state=state, steps_done=done, steps_total=2, steps_declared=declared)
    assert plain(progress(task)) == said


@pytest.mark.parametrize(("total", "declared", "said"), [(1, False, ""), (2, False, ""), (1, True, "0/1")])
def test_only_a_declared_total_is_shown(
    path: Address, clock: ManualClock, snapshot: Snapshot, total: int, declared: bool, said: str
) -> None:
    with Monitor(path, clock=clock) as monitor:
        detail = monitor.snapshot(Want(task_id=TASKS.records(snapshot)[0].task_id)).task
    assert detail is not None
    task = replace(detail.task, steps_total=total, steps_declared=declared)
    line = plain(summary(replace(detail, task=task), snapshot.taken_at)[1])
    assert plain(progress(task)).endswith(said or NOTHING)
    assert said in line if said else "steps" not in line


def test_a_task_that_has_ended_says_so(snapshot: Snapshot) -> None:
    ended_at = snapshot.taken_at - timedelta(hours=23, minutes=5)
    task = replace(TASKS.records(snapshot)[0], state="cancelled", ended_at=ended_at)
    assert plain(next_cell(task, CellContext(snapshot))) == "ended 23h ago"
