"""The monitor shows a store without the kinds of outcomes as it shows that store after its upgrade."""

from pathlib import Path

import pytest

from dura import DurableEngine, Monitor
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import Want
from releases.stores.dumps import restore
from support.stores.clocks import ManualClock
from support.stores.stores import rows


def finished_steps(path: Path, clock: ManualClock) -> list[object]:
    with Monitor(path, clock=clock) as monitor:
        details = [
            monitor.snapshot(Want(task_id=each)).task
            for (each,) in rows(path, "SELECT DISTINCT task_id FROM checkpoints")
        ]
    return [
        fact
        for detail in details
        if detail
        for fact in page_facts(detail, clock())
        if fact.title.startswith("step ")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("store", ["store-2.0.0", "store-2.1.0-dev"])
def test_outcomes_look_the_same_before_and_after_the_upgrade(
    path: Path, clock: ManualClock, store: str
) -> None:
    restore(store, path)
    before = finished_steps(path, clock)
    DurableEngine(path, clock=clock).close()
    assert before
    assert finished_steps(path, clock) == before
