"""A periodic job that keeps failing, or that does not return, is a warning for as long as that lasts."""

import os
import socket
import threading
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from dura import DurableEngine, Monitor
from dura.app.periodic_jobs import Cleaner
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.monitor.problems.problem import Kind, Severity
from dura.records import Want
from dura.redaction import Redaction
from dura.store.claims.pool_registry import JobTrouble, report_jobs
from dura.workers.background import job_runner
from dura.workers.background.job_runner import Runner
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import Address, rows

PROCESS = f"{socket.gethostname()}:{os.getpid()}"

Warnings = Callable[[], list[str]]


@pytest.fixture
def warnings(path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> Warnings:
    """Reads the warnings about jobs. Runners follow the test's clock."""
    start = clock()
    monkeypatch.setattr(job_runner, "monotonic", lambda: (clock() - start).total_seconds())

    def read() -> list[str]:
        with Monitor(path, clock=clock, redaction=Redaction()) as monitor:
            snapshot = monitor.snapshot(Want(holdups=True))
        found = [each for each in problems(snapshot, snapshot.taken_at) if each.kind is Kind.JOB_FAILING]
        assert all(each.severity is Severity.WARNING for each in found)
        return [plain(each.text) for each in found]

    return read


def run_for(runner: Runner, clock: ManualClock, seconds: int, *, stride: int = 1) -> None:
    for _ in range(seconds // stride):
        clock.advance(stride)
        runner.run_due("cleanup")
        runner.run_due("upkeep")


def test_a_cleanup_that_keeps_failing_is_a_warning_until_it_succeeds(
    engine: DurableEngine, clock: ManualClock, warnings: Warnings
) -> None:
    def fails(*_: Any, stopped: Callable[[], bool]) -> int:
        stopped()  # This takes the lease, which must not pass for another pool's.
        raise OSError("password=hunter2 was refused")

    engine.cancel_task(engine.spawn_task(name="job", params=None).task_id)
    clock.advance(86_400)
    engine.cleanup = fails  # type: ignore[method-assign]
    runner = Runner(engine)
    runner.add("cleaner", partial(Cleaner(engine, timedelta(hours=1)).turn, runner.between_batches))
    run_for(runner, clock, 7)
    assert warnings() == []
    run_for(runner, clock, 1)
    error = "OSError: password=[hidden] was refused"
    assert warnings() == [f"background job 'cleaner' has failed for 7s in process {PROCESS}: {error}"]
    run_for(runner, clock, 300, stride=30)
    assert warnings() == [f"background job 'cleaner' has failed for 5m in process {PROCESS}: {error}"]
    del engine.cleanup
    run_for(runner, clock, 60, stride=30)
    assert (warnings(), engine.task_counts_by_state()) == ([], {})


def test_a_job_that_fails_now_and_then_is_no_warning(
    engine: DurableEngine, clock: ManualClock, warnings: Warnings
) -> None:
    runner, divisors = Runner(engine), iter([0, 0, 1] * 2)
    runner.add("recorder", lambda: 1 / next(divisors))
    for _ in range(6):
        run_for(runner, clock, 10, stride=10)
        assert warnings() == []


def test_a_cleanup_is_a_warning_after_an_hour_without_a_batch(
    engine: DurableEngine, clock: ManualClock, warnings: Warnings
) -> None:
    runner, seen = Runner(engine), []

    def look_after(seconds: int) -> None:
        clock.advance(seconds)
        runner.run_due("upkeep")
        seen.append(warnings())

    def clean() -> None:
        look_after(3_000)
        runner.between_batches()
        look_after(3_000)
        look_after(900)

    runner.add("cleaner", clean)
    runner.run_due("cleanup")
    look_after(1)
    assert seen == [
        [],
        [],
        [f"background job 'cleaner' has shown no progress for 1h 05m in process {PROCESS}"],
        [],
    ]


def test_a_supervisor_reports_its_jobs_until_it_stops(
    engine: DurableEngine, clock: ManualClock, warnings: Warnings, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch)
    earlier = set(threading.enumerate())

    def is_reported() -> bool:
        clock.advance(1)
        return bool(warnings())

    with closing(Runner(engine)) as runner:
        runner.add("pacer", lambda: 1 / 0)
        runner.start(in_supervisor=True)
        wait_until(is_reported)
    wait_until(lambda: "dura-upkeep" not in {each.name for each in set(threading.enumerate()) - earlier})
    assert warnings() == []


def test_the_report_of_a_process_that_is_gone_or_silent_does_not_count(
    engine: DurableEngine, clock: ManualClock, warnings: Warnings
) -> None:
    def write(host: str, pid: int) -> None:
        troubles = [JobTrouble("pacer", 10, "KeyError")]
        engine.database.write(partial(report_jobs, key=host, host=host, pid=pid, troubles=troubles))

    write(socket.gethostname(), 2**31 - 4)
    assert warnings() == []
    write("web1", 7)
    write("web2", 7)
    assert warnings() == [
        "background job 'pacer' has failed for 10s in process web1:7 (and in 1 other worker): KeyError"
    ]
    clock.advance(91)
    assert warnings() == []
    write("web3", 7)
    assert rows(engine.db_path, "SELECT reporter FROM dura_failing_jobs") == [("web3",)]
