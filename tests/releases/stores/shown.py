"""Prints all that `Monitor` shows of a store, as JSON: shown.py ADDRESS SECONDS. Any release since 2.13.0 can run it."""

import json
import sys
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime, timedelta

from dura.monitor import Monitor
from dura.records import AuditQuery, TaskQuery, Want

ALL = 1000
LISTS = Want(
    tasks=TaskQuery(limit=ALL),
    audit_query=AuditQuery(limit=ALL),
    **dict.fromkeys(("leases", "sleepers", "awaited", "events", "approvals", "questions"), ALL),
    **dict.fromkeys(("failures", "added_schedules", "audit"), ALL),
    **dict.fromkeys(("deferred", "retrying", "pools", "registered", "queues", "schedules"), True),
    **dict.fromkeys(("namespaces", "open_failures", "symptoms", "throughput", "complete"), True),
)


def as_json(value):
    """Unlike `dataclasses.asdict`, this copies nothing, which would take longer than the queries."""
    return (
        {each.name: getattr(value, each.name) for each in fields(value)}
        if is_dataclass(value)
        else str(value)
    )


def main(address, seconds):
    now = datetime(2026, 3, 1, tzinfo=UTC) + timedelta(seconds=float(seconds))
    with Monitor(address, clock=lambda: now) as monitor:
        lists = monitor.snapshot(LISTS)
        shown = {
            **as_json(lists),
            "task": {
                row.task_id: monitor.snapshot(Want(task_id=row.task_id, complete=True)).task
                for row in lists.tasks.tasks
            },
            "namespaces": [row for row in lists.namespaces if not row.namespace.startswith("dura.")],
        }
        shown["state"] = [
            entry
            for row in shown["namespaces"]
            for entry in monitor.snapshot(Want(namespace=row.namespace, state_keys=ALL)).state
        ]
    sys.stdout.write(json.dumps(shown, default=as_json))


if __name__ == "__main__":
    main(*sys.argv[1:])
