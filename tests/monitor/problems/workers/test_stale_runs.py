"""What the monitor says of real workers that are inside a step, while they hold its lease and after they have lost it."""

import os
import socket
import threading
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest

from dura import Dura, DurableEngine, Monitor, run_workers
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext
from dura.monitor.lists.store.workers import WORKERS
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.monitor.problems.problem import Kind, Severity
from dura.records import Cause, Want
from support.processes.waiting import wait_until
from support.stores.stores import rows

HERE = f"{socket.gethostname()}:{os.getpid()}"


@pytest.fixture
def look(path, engine, clock):
    with Monitor(path, clock=clock) as monitor:
        yield lambda **more: monitor.snapshot(with_verdict(Want(leases=10, **more)))


def alarms_of(snapshot):
    return alarms(problems(snapshot, snapshot.taken_at))


def column(table, label, snapshot):
    place, context = (
        [each.label for each in table.columns].index(label),
        CellContext(snapshot, snapshot.taken_at),
    )
    return [plain(table.cells(row, context)[place]) for row in table.records(snapshot)]


@contextmanager
def transcoding(path, engine, workers):
    """Yield a task's id, and for each call of its step the event that lets it return."""
    calls, stop = [], threading.Event()

    def encode():
        calls.append(gate := threading.Event())
        return stop.is_set() or gate.wait()

    def transcode(engine, task):
        engine.checkpoint(task_id=task.task_id, step_name="encode", fn=encode)

    task = engine.spawn_task(name="transcode", params=None)
    options = {
        "worker_count": workers,
        "claim_timeout_secs": 20,
        "poll_interval": 0.05,
        "handle_signals": False,
    }
    pool = threading.Thread(
        target=lambda: run_workers(engine, handlers={"transcode": transcode}, stop_event=stop, **options)
    )
    pool.start()
    try:
        wait_until(lambda: calls and rows(path, "SELECT 1 FROM dura_pools"))
        yield task.task_id, calls
    finally:
        stop.set()
        for gate in calls:
            gate.set()
        pool.join()


def test_a_step_that_outlasts_its_lease_is_a_warning_until_it_returns(path, engine, clock, look):
    with transcoding(path, engine, 2) as (task_id, calls):
        clock.advance(21)
        wait_until(lambda: len(calls) == 2 and "still in lost transcode" in column(WORKERS, "DOING", look()))
        [problem] = alarms_of(look())
        assert (problem.severity, problem.task_id, problem.actions) == (
            Severity.WARNING,
            task_id,
            ("extend",),
        )
        assert problem.sentence.startswith(
            "ran longer than its lease; step encode may be running twice at once"
        )
        assert "gate.wait()" in problem.sentence

        waiting = engine.spawn_task(name="transcode", params=None).task_id
        assert look(task_id=waiting).task.why[0].cause is Cause.WORKERS_BUSY
        engine.cancel_task(waiting)

        clock.advance(26)
        found = alarms_of(look())
        assert [each.severity for each in found] == [Severity.CRITICAL, Severity.WARNING]
        assert all(each.advice.startswith("increase `claim_timeout_secs`") for each in found)

        calls[1].set()
        wait_until(lambda: engine.get_task(task_id).state == "completed")
        assert "step encode may still be running" in alarms_of(look())[0].sentence
        calls[0].set()
        wait_until(lambda: column(WORKERS, "DOING", look()) == ["idle", "idle"])
        assert alarms_of(look()) == []


def test_a_worker_in_a_checkpoint_shows_its_name_and_is_not_idle_after_a_cancellation(
    path, engine, clock, look
):
    with transcoding(path, engine, 1) as (task_id, _):
        clock.advance(6)
        wait_until(lambda: [step.step_name for step in look().leases[0].in_progress] == ["encode"])
        assert column(LEASES, "AT EXPIRY", look()) == ["runs again"]
        engine.cancel_task(task_id)
        wait_until(lambda: column(WORKERS, "DOING", look()) == ["still in cancelled transcode"])
        assert alarms_of(look()) == []


def test_living_workers_that_report_nothing_may_be_in_the_run_and_have_not_crashed(engine, clock, look):
    engine.spawn_task(name="transcode", params=None, max_reclaims=None)
    for number in range(4):
        clock.advance(3)
        task = engine.claim_task(worker_id=f"{HERE}:loop_{number}", timeout_secs=2)
    [problem] = alarms_of(look())
    assert problem.kind is Kind.LEASE_EXPIRED
    assert "it may be running twice" in problem.sentence
    assert column(WORKERS, "DOING", look()) == ["may be in lost transcode", "transcode"]
    engine.complete_run(run_id=task.run_id, result=None, claim_token=task.claim_token)
    assert alarms_of(look()) == []


def test_the_lease_of_an_application_is_called_renewed(path):
    app, gate = Dura(path), threading.Event()

    @app.task
    def report() -> None:
        gate.wait()

    with closing(app.engine), app.workers(1), Monitor(path) as monitor:
        try:
            report.spawn()
            wait_until(lambda: column(LEASES, "AT EXPIRY", monitor.snapshot(Want(leases=1))) == ["renewed"])
            [lease] = monitor.snapshot(Want(leases=1)).leases
            assert monitor.snapshot(Want(task_id=lease.task_id)).task.task.is_renewed
        finally:
            gate.set()


def test_a_new_monitor_sees_the_last_quarter_of_a_lease_that_the_stores_own_clock_began(path):
    with closing(DurableEngine(path)) as engine:
        engine.spawn_task(name="export", params=None)
        engine.claim_task(worker_id="w", timeout_secs=3_600)
    with Monitor(path) as monitor:
        [lease] = monitor.snapshot(Want(leases=1)).leases
    with Monitor(path, clock=lambda: lease.expires_at - timedelta(minutes=5)) as monitor:
        assert [each.run_id for each in monitor.snapshot().endangered] == [lease.run_id]
