"""Reads from a store what the screens should show, and what their actions have changed."""

from dura.monitor import Monitor
from dura.records import QueueRow, Snapshot, Want
from support.stores.audit import audit_entries
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows


def run_of(path: Address, task_id: str) -> dict[str, object]:
    """A task's latest run."""
    names = ("run_id", "state", "attempt", "claim_expires_at")
    found = rows(
        path, f"SELECT {', '.join(names)} FROM runs WHERE task_id = ? ORDER BY attempt DESC LIMIT 1", task_id
    )
    return dict(zip(names, found[0], strict=True))


def audit(path: Address) -> list[dict[str, object]]:
    """The audit entries, oldest first."""
    return audit_entries(path)


def look(path: Address, clock: ManualClock) -> Snapshot:
    with Monitor(path, clock=clock) as monitor:
        return monitor.snapshot(Want(throughput=True))


def found(path: Address, clock: ManualClock) -> dict[str, QueueRow]:
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(Want(queues=True))
    assert snapshot.truncated == ()
    # What the rows hold is what is counted anyway.
    totals = snapshot.totals()
    for state in ("pending", "running", "sleeping", "completed", "failed", "cancelled"):
        assert sum(getattr(row, state) for row in snapshot.queues) == totals.get(state, 0)
    if snapshot.file.origin == "dura":  # An old file can hold pending runs of tasks that have ended.
        assert sum(row.ready for row in snapshot.queues) == snapshot.ready
    return {row.queue: row for row in snapshot.queues}
