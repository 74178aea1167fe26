"""Makes tasks fail, and reads the lines of the verdict."""

import os
import socket
from collections.abc import Callable
from dataclasses import replace

import pytest

from dura import DurableEngine, RetryStrategy
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.recent_changes import AUDIT
from dura.records import Snapshot, Want
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address

Look = Callable[[], Snapshot]
ALIVE = f"{socket.gethostname()}:{os.getpid()}:worker_1"


@pytest.fixture
def look(path: Address, clock: ManualClock) -> Look:
    """Reads what a verdict needs."""

    def read() -> Snapshot:
        with Monitor(path, clock=clock) as monitor:
            return monitor.snapshot(replace(with_verdict(Want()), audit_query=AUDIT))

    return read


def lines(snapshot: Snapshot) -> list[str]:
    return [plain(problem.text) for problem in problems(snapshot, snapshot.taken_at)]


def fail(engine: DurableEngine, name: str, kind: str, message: str, *, retries: bool = False) -> None:
    slow = RetryStrategy(kind="fixed", base_seconds=3600, jitter_factor=0)
    engine.spawn_task(name=name, params=None, retry=slow, max_attempts=5 if retries else 1)
    task = claim(engine, worker_id=ALIVE)
    engine.fail_run(
        run_id=task.run_id, reason={"type": kind, "message": message}, claim_token=task.claim_token
    )
