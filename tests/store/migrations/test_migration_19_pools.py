"""Migration 19 moves what pools, schedules, cleanup and the statistics kept in `state` into tables."""

import json
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine, Every
from dura.app.scheduler import Scheduler
from dura.base.clock import from_text
from dura.base.ids import new_ids
from dura.db.tables import catalog
from dura.engine import new_task
from dura.store.maintenance import delete_expired
from dura.store.scheduling import schedules
from releases.stores.dumps import restore
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain, rows

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.usefixtures("shared_sessions")]

EARLIER = "2026-03-01T00:00:00.000000+00:00"

MOVED = {
    "dura.retentions": "SELECT task_name, retention FROM dura_definitions WHERE retention IS NOT NULL",
    "dura.expectations": "SELECT task_name, expectation FROM dura_definitions WHERE expectation IS NOT NULL",
    "dura.notices": "SELECT task_name, notices FROM dura_definitions WHERE notices IS NOT NULL",
    "dura.schedules": "SELECT name, value FROM dura_schedules WHERE added = 0",
    "dura.health": "SELECT task_name, value FROM dura_health",
}


@pytest.fixture(autouse=True)
def _store_of_2_13_0(path: Address) -> None:
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)


def add_state(path: Address, namespace: str, key: str, value: Any) -> None:
    with plain(path) as store:
        store.execute("DELETE FROM state WHERE namespace = ? AND key = ?", (namespace, key))
        store.execute(
            "INSERT INTO state (namespace, key, value, updated_at) VALUES (?, ?, ?, ?)",
            (namespace, key, value if isinstance(value, str) else json.dumps(value), EARLIER),
        )


def upgrade(path: Address) -> None:
    DurableEngine(path).close()


def test_rules_schedules_and_health_keep_their_text_even_if_it_is_damaged(path: Address) -> None:
    for number, text in enumerate(['{"retention": 1, "task": {', "", "7", "null", "{}", "[" * 100_000]):
        for namespace in (*MOVED, "dura.jobs", "dura.stale", "dura.history"):
            add_state(path, namespace, f"damaged-{number}", text)
    before = {
        namespace: dict(rows(path, "SELECT key, value FROM state WHERE namespace = ?", namespace))
        for namespace in MOVED
    }
    upgrade(path)
    assert {namespace: dict(rows(path, query)) for namespace, query in MOVED.items()} == before
    assert not rows(path, "SELECT key FROM state WHERE key LIKE 'damaged-%'")


def test_a_declared_schedule_gets_its_task_and_its_due_time_unless_it_is_paused(path: Address) -> None:
    stored = json.loads(rows(path, "SELECT value FROM state WHERE namespace = 'dura.schedules'")[0][0])
    skipped = {"count": 3, "in_a_row": 3, "at": EARLIER, "task_id": "slow", "is_stuck": True}
    stuck = stored | {"paused": None, "overlap": "skip", "skipped": skipped}
    add_state(path, "dura.schedules", "new-1", stuck)
    add_state(
        path, "dura.schedules", "new-2", stuck | {"paused": {"at": EARLIER, "by": None, "reason": None}}
    )
    added = rows(path, "SELECT name FROM dura_schedules ORDER BY name")
    upgrade(path)
    found = "SELECT task_name, due_at, stuck_on FROM dura_schedules WHERE name LIKE 'new-%' ORDER BY name"
    task = stored["task"]["task_name"]
    assert rows(path, found) == [(task, stored["next_at"], "slow"), (task, None, None)]
    assert rows(path, "SELECT name FROM dura_schedules WHERE added = 1 ORDER BY name") == added


@pytest.mark.parametrize("is_registered_again", [False, True])
def test_a_declared_schedule_spawns_one_task_for_the_due_time_that_it_had(
    path: Address, clock: ManualClock, is_registered_again: bool
) -> None:
    [(text,)] = rows(path, "SELECT value FROM state WHERE namespace = 'dura.schedules' AND key = 'nightly'")
    due = json.loads(text)["next_at"]
    clock.moment = from_text(due) + timedelta(hours=1)
    with closing(DurableEngine(path, clock=clock)) as engine:
        for (task_id,) in rows(
            path, "SELECT task_id FROM tasks WHERE schedule = 'nightly' AND terminal_at IS NULL"
        ):
            engine.cancel_task(task_id, undo=False)
        for _ in range(2):
            if is_registered_again:
                declared = {"nightly": (Every(86_400), new_task(new_ids(2), name="nightly", params={}))}
                Scheduler(engine, "released", declared)
            engine.database.write(lambda tx: schedules.spawn_due(tx, "nightly"))
    assert rows(
        path, "SELECT schedule FROM tasks WHERE scheduled_for >= ? AND task_name = 'nightly'", due
    ) == [("nightly",)]


def test_a_retention_still_protects_its_tasks_and_a_damaged_one_all_of_them(
    path: Address, clock: ManualClock
) -> None:
    former = {"of_failed": False, "retention": 30 * 86_400, "until": "2026-03-03T00:00:00.000000+00:00"}
    rule = {"app": "released", "retention": None, "failure_retention": None, "options": [], "former": []}
    add_state(path, "dura.retentions", "kept_formerly", rule | {"former": [former]})
    add_state(
        path, "dura.retentions", "kept_own", rule | {"retention": 30 * 86_400, "options": ["retention"]}
    )
    add_state(path, "dura.retentions", "kept_damaged", '{"retention": ')
    clock.moment = from_text("2026-03-02T00:00:00.000000+00:00")
    with closing(DurableEngine(path, clock=clock)) as engine:
        for name in ("kept_formerly", "kept_own", "kept_damaged", "kept_not"):
            engine.cancel_task(engine.spawn_task(name=name, params=None).task_id)
        clock.advance(10 * 86_400)
        engine.cleanup(timedelta(days=1))
    left = rows(path, "SELECT task_name FROM tasks WHERE task_name LIKE 'kept%' ORDER BY task_name")
    assert left == [("kept_damaged",), ("kept_formerly",), ("kept_own",)]


def test_the_next_cleanup_finishes_an_interrupted_erasure_in_every_table(
    path: Address, clock: ManualClock
) -> None:
    [(erased,)] = rows(path, "SELECT key FROM state WHERE namespace = 'dura.removals'")
    family = [
        erased,
        *(child for (child,) in rows(path, "SELECT task_id FROM tasks WHERE parent_id = ?", erased)),
    ]
    clock.moment = from_text(EARLIER) + timedelta(hours=1)
    with closing(DurableEngine(path, clock=clock)) as engine:
        assert engine.cleanup(timedelta(days=365)) == 0
    assert len(family) > 1
    with plain(path) as store:
        for table in catalog.ALL.keys() - {"dura_audit", "dura_audit_targets"}:
            stored = repr(store.execute(f"SELECT * FROM {table}").fetchall())
            assert not any(task_id in stored for task_id in family), table


def test_cleanup_keeps_its_chores_its_counts_and_its_progress(path: Address) -> None:
    add_state(path, "dura.removals", "large", True)
    add_state(path, "dura.families", "parent", True)
    add_state(path, "dura.history", "2030-01-01T09", "[7,2]")
    add_state(path, "dura.history.recent", "2030-01-01T09:05:3", "[1,0]")
    add_state(path, "dura.retention", "leased_until", json.dumps(EARLIER))
    add_state(path, "dura.recording", "until", json.dumps(EARLIER))
    upgrade(path)
    assert {("removal", "large"), ("family", "parent")} <= {
        *rows(path, "SELECT kind, subject FROM dura_chores")
    }
    counts = (
        "SELECT seconds, completed, failed FROM dura_removed_counts WHERE period > '2030' ORDER BY seconds"
    )
    assert rows(path, counts) == [(10, 1, 0), (3600, 7, 2)]
    assert rows(path, "SELECT value FROM dura_meta WHERE key = 'recording.until'") == [(json.dumps(EARLIER),)]
    engine = DurableEngine(path)
    assert engine.database.read(delete_expired.leased_until) == EARLIER
    engine.close()


def test_the_reports_of_pools_are_kept(path: Address) -> None:
    job = {"name": "pacer", "host": "web1", "pid": 7, "since": EARLIER, "error": "KeyError"}
    add_state(path, "dura.jobs", "pool", [job, job | {"name": "cleaner", "error": None}])
    add_state(path, "dura.stale", "w1", {"task": "t", "name": "job", "taken": True, "step": "", "stack": []})
    add_state(path, "dura.stale", "w2", {"left": "run"})
    add_state(path, "dura.jobs", "damaged", [7, {"pid": "x"}])
    upgrade(path)
    jobs = "SELECT name, pid, error FROM dura_failing_jobs WHERE reporter = 'pool' ORDER BY position"
    assert rows(path, jobs) == [("pacer", 7, '"KeyError"'), ("cleaner", 7, "null")]
    stale = "SELECT left_run, task_id, was_taken, stack FROM dura_stale_runs WHERE worker_id IN ('w1', 'w2')"
    assert rows(path, f"{stale} ORDER BY worker_id") == [(None, "t", 1, "[]"), ("run", None, None, None)]
    assert (1,) in rows(path, "SELECT renews_leases FROM dura_pools")


def test_a_notice_gets_the_task_that_it_is_about(path: Address) -> None:
    notices = rows(path, "SELECT task_id, meta FROM tasks WHERE meta LIKE '%dura.notice_of%'")
    upgrade(path)
    found = dict(rows(path, "SELECT task_id, notice_of FROM tasks WHERE notice_of IS NOT NULL"))
    assert found == {task_id: json.loads(meta)["dura.notice_of"] for task_id, meta in notices} != {}
