"""A store without the table of failed calls shows those that its failed runs know."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from dura import DurableEngine, Monitor
from dura.records import FailedCall, Want
from released.dumps import restore
from support.clocks import ManualClock
from support.stores import rows


def calls_of_all(path: Path, clock: ManualClock) -> list[FailedCall]:
    with Monitor(path, clock=clock) as monitor:
        tasks = rows(path, "SELECT task_id FROM tasks ORDER BY rowid")
        details = [monitor.snapshot(Want(task_id=each)).task for (each,) in tasks]
    return [call for detail in details if detail for call in detail.failed_calls]


def test_failed_calls_look_the_same_before_and_after_the_upgrade(path: Path, clock: ManualClock) -> None:
    restore("store-2.1.0", path)
    before = calls_of_all(path, clock)
    assert before
    assert all(call.error_type and call.ended_at and call.began_at is None for call in before)
    with closing(DurableEngine(path, clock=clock)) as engine:
        assert engine.upgrade_report
    assert calls_of_all(path, clock) == before
