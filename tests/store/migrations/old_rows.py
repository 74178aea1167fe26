"""Adds rows to a store of an earlier format, and upgrades it, for the tests of migration 19."""

import json
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

from dura import DurableEngine
from support.stores.stores import Address, plain

NOW = datetime(2026, 3, 1, 0, 10, tzinfo=UTC)
EARLIER = "2026-03-01T00:00:00.000000+00:00"
LATER = "2026-03-31T00:00:00.000000+00:00"


def upgraded(path: Address) -> closing[DurableEngine]:
    return closing(DurableEngine(path, clock=lambda: NOW))


def upgrade(path: Address) -> None:
    with upgraded(path) as engine:
        assert engine.upgrade_report


def insert(path: Address, table: str, **values: object) -> None:
    with plain(path) as store:
        marks = ", ".join("?" * len(values))
        store.execute(f"INSERT INTO {table} ({', '.join(values)}) VALUES ({marks})", tuple(values.values()))


def add_task(path: Address, task_id: str, *ends: Any, due: str = EARLIER, **columns: object) -> None:
    """Add a task that has ended. Each of its runs ends in a state, is deleted (None), or fails with a reason."""
    state = ""
    for attempt, end in enumerate(ends, 1):
        if end is None:
            continue
        state = end if end in ("completed", "cancelled") else "failed"
        facts = {
            "completed": {"completed_at": EARLIER, "result": "null"},
            "cancelled": {},
            "failed": {
                "failed_at": EARLIER,
                "failure_reason": end if isinstance(end, str) else json.dumps(end),
            },
        }[state]
        run = {"run_id": f"{task_id}-{attempt}", "attempt": attempt, "state": state, "available_at": due}
        insert(path, "runs", task_id=task_id, **run, **facts)
    insert(
        path,
        "tasks",
        task_id=task_id,
        task_name="added",
        params="null",
        state=state,
        attempts=len(ends),
        enqueue_at=EARLIER,
        terminal_at=EARLIER,
        last_attempt_run=f"{task_id}-{len(ends)}",
        completed_payload="null" if state == "completed" else None,
        **columns,
    )
