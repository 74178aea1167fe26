"""What is said about a lost lease after the process that lost it has ended."""

from dataclasses import replace

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import with_verdict
from dura.monitor.problems.worker_problems import takeovers
from dura.records import Want
from support.stores.clocks import ManualClock
from support.stores.stores import Address

OWN_THREAD = "lost its lease: worker_2 took over export"
OTHER_PROCESS = "is gone: web2:8 took over export"


@pytest.mark.parametrize(
    ("successors", "expected"),
    [
        (["web1:7:worker_2"], {OWN_THREAD}),
        (["web2:8:worker_0"], {OTHER_PROCESS}),
        (["web1:7:worker_2", "web2:8:worker_0"], {OWN_THREAD, OTHER_PROCESS}),
    ],
)
def test_a_process_that_is_gone_is_never_said_to_have_taken_over_from_itself(
    path: Address, engine: DurableEngine, clock: ManualClock, successors: list[str], expected: set[str]
) -> None:
    for successor in successors:
        engine.spawn_task(name="export", params=None)
        engine.claim_task(worker_id="web1:7:worker_0", timeout_secs=10)
        clock.advance(11)
        engine.claim_task(worker_id=successor, timeout_secs=600)
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(with_verdict(Want()))
    workers = tuple(replace(worker, presence="gone") for worker in snapshot.workers)
    assert {
        plain(each.what) for each in takeovers(replace(snapshot, workers=workers), clock(), 60)
    } == expected
