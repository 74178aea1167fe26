"""A task that kills its process is given up after its `crashes`, and its neighbours finish and are not blamed."""

import sys
import threading
from pathlib import Path

import pytest

from dura import Context, Dura, TaskFailed
from dura.app.execution import run_preconditions
from dura.store.claims.crash_blame import deaths_of
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.pools import hurry


@pytest.mark.crash
@pytest.mark.session
@pytest.mark.parametrize(("where", "last"), [("in a step", "tidied"), ("between steps", "death beside 0")])
def test_the_neighbours_of_a_task_that_kills_its_process_finish_and_only_it_fails(
    tmp_path, path, where, last
):
    command = [sys.executable, str(Path(__file__).with_name("poisoned.py")), str(tmp_path), str(path), where]
    for _ in range(8):
        ended = forked.run(command, check=False, timeout=120, capture_output=True, text=True)
        if abs(ended.returncode) != 9:
            break
    assert ended.stdout == "failed completed completed PoisonRun\n", ended.stderr
    ledger = (tmp_path / "ledger").read_text().splitlines()
    assert ledger == [*["death beside 2"] * 2, *["death beside 0"] * 2, last]


@pytest.fixture
def app(engine, path, monkeypatch):
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)
    return app


def die_with(engine, clock, count, process):
    """Let a process claim so many runs, and then lose their leases one after the other."""
    claims = [
        engine.claim_task(worker_id=f"host:{process}:worker_{number}", timeout_secs=10 + number)
        for number in range(count)
    ]
    clock.advance(9)
    for _ in claims:
        clock.advance(1)
        assert engine.claim_task(worker_id="other", queue="none") is None
    return claims


def deaths(engine, claim):
    return engine.database.read(lambda connection: deaths_of(connection, claim.run_id))[:2]


def test_a_task_that_dies_alone_fails_at_the_last_death_that_it_may_cause(app, engine, clock):
    ran = []

    @app.task(crashes=2)
    def huge() -> None:
        ran.append(True)

    handle = huge.spawn()
    die_with(engine, clock, 1, process=1)
    die_with(engine, clock, 1, process=2)
    with app.workers(1):
        with pytest.raises(
            TaskFailed, match="2 of those crashes count toward the limit crashes=2"
        ) as failure:
            handle.result(timeout=60)
        assert (failure.value.kind, ran) == ("PoisonRun", [])
        engine.requeue_task(handle.task_id)
        handle.result(timeout=60)


def test_the_log_does_not_say_that_a_task_runs_after_it_was_given_up(app, engine, clock, caplog):
    @app.task(crashes=2)
    def huge(ctx: Context) -> None: ...

    handle = huge.spawn()
    die_with(engine, clock, 1, process=1)
    die_with(engine, clock, 1, process=2)
    with app.workers(1), pytest.raises(TaskFailed):
        handle.result(timeout=60)
    assert "failed permanently" in caplog.text
    assert "runs separately" not in caplog.text


def test_runs_that_die_together_are_not_blamed_although_their_leases_end_apart(app, engine, clock):
    for _ in range(3):
        engine.spawn_task(name="job", params={})
    for process in range(4):
        claims = die_with(engine, clock, 3, process)
    assert [deaths(engine, claim) for claim in claims] == [(4, 0)] * 3


def test_a_stored_step_clears_a_suspect(engine, clock):
    engine.spawn_task(name="job", params={})
    die_with(engine, clock, 1, process=1)
    [claim] = die_with(engine, clock, 1, process=2)
    assert deaths(engine, claim) == (2, 2)
    engine.checkpoint(task_id=claim.task_id, step_name="load", fn=lambda: 1)
    assert deaths(engine, claim) == (0, 2)
    die_with(engine, clock, 1, process=3)
    assert deaths(engine, claim) == (1, 3)


@pytest.mark.parametrize(("crashes", "overlaps"), [(None, True), (5, False)])
def test_a_suspect_keeps_others_waiting_for_a_limited_time_unless_it_could_be_blamed(
    app, engine, clock, monkeypatch, crashes, overlaps
):
    now, began, release = [0.0], [], threading.Event()
    monkeypatch.setattr(run_preconditions, "monotonic", lambda: now[0])

    @app.task(crashes=crashes)
    def export() -> None:
        began.append(True)
        release.wait(60)

    def states():
        return sorted(each.status() for each in handles)

    handles = [export.spawn(), export.spawn()]
    die_with(engine, clock, 2, process=1)
    die_with(engine, clock, 2, process=2)
    with app.workers(2):
        try:
            wait_until(lambda: began and states() == ["running", "sleeping"])
            now[0] += 11
            [waiting] = [each for each in handles if each.status() == "sleeping"]
            due = waiting.info().available_at
            clock.advance(10)
            wait_until(lambda: len(began) == 2 or waiting.info().available_at > due)
            assert (len(began) == 2) is overlaps
        finally:
            release.set()
        wait_until(lambda: "completed" in states())
        wait_until(lambda: clock.advance(1) is None and states() == ["completed"] * 2)


@pytest.mark.parametrize("crashes", [0, 101, "3", True])
def test_a_number_of_crashes_that_cannot_work_is_refused(app, crashes):
    with pytest.raises(ValueError, match="crashes"):
        app.task(name="huge", crashes=crashes)(lambda: None)
