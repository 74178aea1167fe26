"""A monitor, and tasks for it to read."""

from collections.abc import Iterator

import pytest

from dura import DurableEngine, WorkflowSuspended
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain

EVERYTHING = Want(
    leases=100,
    sleepers=100,
    awaited=100,
    events=100,
    failures=100,
    workers=True,
    throughput=True,
    tasks=TaskQuery(),
    namespaces=True,
    namespace="poller",
    audit=100,
)


@pytest.fixture
def monitor(path: Address, clock: ManualClock, engine: DurableEngine) -> Iterator[Monitor]:
    engine.ready_run_count()  # From now on the engine has the file open.
    with Monitor(path, clock=clock) as monitor:
        yield monitor


def park(engine, task, event, timeout=None, *, step="approval"):
    """Let a claimed task wait for an event."""
    claim = {"run_id": task.run_id, "task_id": task.task_id, "claim_token": task.claim_token}
    with pytest.raises(WorkflowSuspended):
        engine.wait_for_event(**claim, step_name=step, event_name=event, timeout_secs=timeout)


def finish_step(engine, task, step, result=1):
    """Store the result of a step under the task's claim."""
    claim = {"owner_run_id": task.run_id, "task_id": task.task_id, "claim_token": task.claim_token}
    engine.checkpoint(**claim, step_name=step, fn=lambda: result)


MANY = 12_000


@pytest.fixture
def large(path: Address, clock: ManualClock) -> Address:
    """A store with very many pending tasks, the oldest of which alone is named `needle`."""
    DurableEngine(path, clock=clock).close()
    at = clock().isoformat(timespec="microseconds")
    with plain(path) as connection:
        connection.execute("BEGIN")
        connection.executemany(
            "INSERT INTO tasks (task_id, task_name, params, state, attempts, enqueue_at, last_attempt_run) "
            "VALUES (?, ?, 'null', 'pending', 1, ?, ?)",
            ((f"t{n:06}", "hay" if n else "needle", at, f"r{n:06}") for n in range(MANY)),
        )
        connection.executemany(
            "INSERT INTO runs (run_id, task_id, attempt, state, available_at) VALUES (?, ?, 1, 'pending', ?)",
            ((f"r{n:06}", f"t{n:06}", at) for n in range(MANY)),
        )
        connection.execute("COMMIT")
    engine = DurableEngine(path, clock=clock)
    engine.check(repair=True)
    engine.close()
    return path
