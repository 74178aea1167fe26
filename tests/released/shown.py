"""Prints all that `Monitor` shows of a store, as JSON: shown.py ADDRESS SECONDS. Any release since 2.13.0 can run it."""

import json
import sys
from dataclasses import asdict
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


def main(address, seconds):
    now = datetime(2026, 3, 1, tzinfo=UTC) + timedelta(seconds=float(seconds))
    with Monitor(address, clock=lambda: now) as monitor:
        lists = monitor.snapshot(LISTS)
        shown = {
            **asdict(lists),
            "task": {
                row.task_id: asdict(monitor.snapshot(Want(task_id=row.task_id, complete=True)).task)
                for row in lists.tasks.tasks
            },
            "namespaces": [asdict(row) for row in lists.namespaces if not row.namespace.startswith("dura.")],
        }
        shown["state"] = [
            asdict(entry)
            for row in shown["namespaces"]
            for entry in monitor.snapshot(Want(namespace=row["namespace"], state_keys=ALL)).state
        ]
    json.dump(shown, sys.stdout, default=str)


if __name__ == "__main__":
    main(*sys.argv[1:])
