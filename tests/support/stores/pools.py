"""Pools whose main threads look often, and what the monitor reads of them."""

import pytest

from dura import DurableEngine, Monitor
from dura.records import Snapshot, Want
from dura.workers import worker_threads
from dura.workers.background import job_runner


def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let pools report, and notice their stop, within milliseconds."""
    monkeypatch.setattr(job_runner, "TURN_SECONDS", 0.01)
    monkeypatch.setattr(worker_threads, "_STOP_CHECK_SECONDS", 0.01)


def always_park(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no ordinary task keep its worker during a wait, so that even the shortest one costs a replay."""
    monkeypatch.setattr("dura.workers.worker._MAX_STAY_SECONDS", 0.0)


def seen(engine: DurableEngine, want: Want) -> Snapshot:
    """A snapshot, by the engine's clock."""
    with Monitor(engine.database.address, clock=engine.database.options["clock"]) as monitor:
        return monitor.snapshot(want)
