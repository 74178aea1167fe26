"""A lease that nothing renews is a problem in its last quarter, but no alarm for programs until it has expired."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta

import pytest

from cli.shop import run_command
from dura import Dura, DurableEngine
from dura.clock import system_clock
from dura.metrics.gauges import WANT, measure
from dura.monitor import Monitor
from dura.presentation.cells import plain
from dura.presentation.problems.problem import Kind, Severity
from dura.presentation.problems.verdict import problems, with_verdict
from dura.records import Want
from dura.workers import run_worker
from support.claims import started
from support.clocks import ManualClock
from support.stores import Address, rows
from support.waiting import wait_until


@pytest.fixture
def monitor(path: Address, engine: DurableEngine, clock: ManualClock) -> Iterator[Monitor]:
    with Monitor(path, clock=clock) as opened:
        yield opened


def said(monitor: Monitor) -> list[str]:
    snapshot = monitor.snapshot(with_verdict(Want()))
    return [plain(each.text) for each in problems(snapshot, snapshot.taken_at, watched=True)]


def test_the_last_quarter_is_a_warning_that_leads_to_the_lease(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    task = started(engine, name="export", lease=60)
    clock.advance(45)
    assert (said(monitor), monitor.snapshot().endangered) == ([], ())
    clock.advance(1)
    snapshot = monitor.snapshot(with_verdict(Want()))
    [problem] = problems(snapshot, clock(), watched=True)
    assert (problem.label, problem.sentence) == ("export", "loses its lease in 14s")
    assert (problem.severity, problem.actions, problem.task_id) == (
        Severity.WARNING,
        ("extend",),
        task.task_id,
    )
    assert [lease.claim_token for lease in monitor.snapshot().endangered] == [task.claim_token]
    [gauge] = (samples for gauge, samples in measure(monitor.snapshot(WANT)) if gauge.name == "dura_problems")
    assert [labels for labels, count in gauge.items() if count] == [("lease_expiring", "notice")]

    clock.advance(16)
    assert said(monitor) == ["export lost its lease 2s ago"]
    clock.advance(5)
    snapshot = monitor.snapshot(with_verdict(Want()))
    [problem] = problems(snapshot, clock())
    assert (problem.kind, problem.actions, problem.task_id) == (Kind.LEASE_EXPIRED, ("extend",), task.task_id)
    assert len(snapshot.endangered) == 1


def test_the_check_passes_until_the_lease_has_expired(
    path: Address, capsys: pytest.CaptureFixture[str]
) -> None:
    # The lease is long enough for any machine. A run that was once deferred does not count as hung meanwhile.
    with closing(DurableEngine(path, clock=lambda: system_clock() - timedelta(hours=9))) as earlier:
        started(earlier, name="export", lease=36_000)
    rows(path, "UPDATE runs SET deferrals = 1")
    checked = run_command(capsys, "status", path, "--check")
    assert checked.code == 0
    assert "notice: export loses its lease in " in checked.out


def test_a_finished_step_begins_the_lease_anew(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    task = started(engine, lease=60)
    for number in range(10):
        clock.advance(40.3)
        engine.checkpoint(
            owner_run_id=task.run_id,
            task_id=task.task_id,
            step_name=f"s{number}",
            fn=str,
            claim_token=task.claim_token,
        )
    clock.advance(44)
    assert said(monitor) == []
    clock.advance(2)
    assert said(monitor) == ["job loses its lease in 14s"]


def test_a_lease_that_its_handler_extends_counts_only_when_that_stops(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    task = started(engine, lease=60)
    for beat in range(12):
        clock.advance(20.01)
        assert beat < 10 or said(monitor) == [], "also at a first look"
        engine.extend_claim(run_id=task.run_id, by_secs=60, claim_token=task.claim_token)
    assert said(monitor) == []
    clock.advance(46)
    assert said(monitor) == ["job loses its lease in 14s"]


@pytest.mark.parametrize("is_renewed", [True, False])
def test_only_the_pool_of_an_application_renews_its_leases(
    is_renewed: bool, path: Address, engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    over = threading.Event()
    app = Dura(str(path))
    app.use(engine)

    @app.task(name="export")
    def export() -> None:
        over.wait(60)

    def look() -> int:
        wait_until(lambda: (seen := monitor.snapshot(Want(leases=1, pools=True))).pools and seen.leases)
        [lease] = monitor.snapshot(Want(leases=1)).leases
        clock.advance((lease.expires_at - clock()).total_seconds() - 10)
        found = len(monitor.snapshot().endangered)
        over.set()
        return found

    export.spawn()
    if is_renewed:
        with app.workers(1):
            assert look() == 0
        return
    handlers = {"export": lambda *_: over.wait(60)}
    worker = threading.Thread(
        target=run_worker,
        kwargs={"engine": engine, "worker_id": "w1", "handlers": handlers, "stop_event": over},
    )
    worker.start()
    try:
        assert look() == 1
    finally:
        over.set()
        worker.join()
