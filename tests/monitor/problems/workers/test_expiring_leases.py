"""A lease that nothing renews is a problem in its last quarter, but no alarm for programs until it has expired."""

import threading
from contextlib import closing
from datetime import timedelta

import pytest

from cli.program.shop import run_command
from dura import ClaimedTask, Dura, DurableEngine, keep_alive
from dura.base.clock import system_clock, to_text
from dura.metrics.gauges import WANT, measure
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.problems.problem import Kind, Severity
from dura.records import Want
from dura.workers import run_worker
from monitor.lists import monitored
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows

monitor = monitored.monitor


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


def resumed(engine: DurableEngine, clock: ManualClock, *, delay: float, lease: float = 120) -> ClaimedTask:
    """Let a task wait for an event, and claim it `delay` seconds after the event."""
    task = started(engine)
    engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="approval", event_name="ok")
    clock.advance(300.3)
    engine.emit_event(event_name="ok", payload=True)
    clock.advance(delay)
    return claim(engine, timeout_secs=lease)


@pytest.mark.parametrize(("passed", "expected"), [(89, []), (112, ["job loses its lease in 8s"])])
def test_a_new_monitor_warns_of_a_lease_that_began_after_a_wait(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock, passed: int, expected: list[str]
) -> None:
    resumed(engine, clock, delay=0.4)
    clock.advance(passed)
    assert said(monitor) == expected


@pytest.mark.parametrize(("lease", "left", "is_told"), [(120, 8, True), (20, 6, False), (600, 140, True)])
def test_a_new_monitor_knows_the_length_of_a_lease_that_began_with_a_takeover(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock, lease: int, left: int, is_told: bool
) -> None:
    started(engine, lease=120)
    clock.advance(120.4)
    claim(engine, timeout_secs=lease)
    clock.advance(lease - left)
    assert bool(monitor.snapshot().endangered) == is_told


@pytest.mark.parametrize("beginning", ["extension", "late claim"])
def test_a_new_monitor_warns_of_a_lease_of_unknown_length_once_it_sees_no_renewal(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock, beginning: str
) -> None:
    if beginning == "extension":
        task = started(engine, lease=120)
        clock.advance(50.3)
        engine.extend_claim(run_id=task.run_id, by_secs=120, claim_token=task.claim_token)
    else:
        resumed(engine, clock, delay=40.4)
    clock.advance(104)
    monitor.snapshot()
    clock.advance(8)
    assert said(monitor) == ["job loses its lease in 8s"]


@pytest.mark.parametrize("lease", [3, 10, 40])
@pytest.mark.parametrize("has_waited", [False, True])
def test_a_short_lease_that_is_renewed_as_by_keep_alive_never_warns(
    path: Address, engine: DurableEngine, monitor: Monitor, clock: ManualClock, lease: int, has_waited: bool
) -> None:
    task = resumed(engine, clock, delay=0.4, lease=60) if has_waited else started(engine, lease=60)
    clock.advance(60 - lease / 2 + 0.001)
    for _ in range(3):
        engine.extend_claim(run_id=task.run_id, by_secs=lease, claim_token=task.claim_token)
        assert said(monitor) == []
        clock.advance(lease / 3 + 0.01)
        with Monitor(path, clock=clock) as newly_opened:
            assert said(newly_opened) == said(monitor) == []


def test_a_new_monitor_does_not_warn_of_a_short_lease_inside_keep_alive(
    path: Address, engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    task = started(engine, lease=120)
    clock.advance(119.5)
    with keep_alive(engine, task, at_most_secs=3600, lease_secs=10):
        end = to_text(clock() + timedelta(seconds=10))
        wait_until(lambda: rows(path, "SELECT claim_expires_at FROM runs") == [(end,)])
        clock.advance(2)
        assert said(monitor) == []
