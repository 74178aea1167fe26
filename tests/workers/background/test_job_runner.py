"""A pool's periodic jobs: an error in one harms nothing else, and slow ones hold up neither leases nor schedules."""

import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from dura import Dura, DurableEngine, run_workers
from dura.errors import StoreBusy, StoreError
from dura.store.statistics import recorder
from dura.workers import leases
from dura.workers.background import job_runner, periodic_jobs
from dura.workers.background.job_runner import JOBS, JobFunction, Runner
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import Address, rows

NAMES = {job.name for job in JOBS}


@pytest.fixture
def app(engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    monkeypatch.setattr(leases, "_RENEWALS_PER_LEASE", 2_000)
    app = Dura(path, retention="1d")
    app.use(engine)
    app.schedule("ticks", 20, app.task(name="tick")(lambda: None))
    return app


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The runner's clock."""
    now = [0.0]
    monkeypatch.setattr(job_runner, "monotonic", lambda: now[0])
    return now


def before_turns(monkeypatch: pytest.MonkeyPatch, call: Callable[[str], object]) -> None:
    add = Runner.add

    def add_watched(runner: Runner, name: str, turn: JobFunction) -> None:
        def watched() -> float | None:
            call(name)
            return turn()

        add(runner, name, watched)

    monkeypatch.setattr(Runner, "add", add_watched)


def see_that_the_pool_works(app: Dura, path: Address, clock: ManualClock) -> None:
    """A lease is renewed, a schedule spawns its task, and a worker completes that task."""
    handle = app.tasks["long"].spawn()
    lease = "SELECT claim_expires_at FROM runs WHERE task_id = ? AND state = 'running'"
    wait_until(lambda: rows(path, lease, handle.task_id))
    first = rows(path, lease, handle.task_id)
    clock.advance(20)
    wait_until(lambda: rows(path, lease, handle.task_id) > first)
    wait_until(lambda: app.engine.task_counts_by_state() == {"running": 1, "completed": 1})


@pytest.fixture
def may_end(app: Dura) -> threading.Event:
    """Ends the task `long`."""
    event = threading.Event()
    app.task(name="long")(lambda: event.wait(60))
    return event


def test_tasks_leases_and_schedules_go_on_after_an_error_in_every_job(
    app: Dura,
    path: Address,
    clock: ManualClock,
    may_end: threading.Event,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    turns = Counter(dict.fromkeys(NAMES, 0))

    def raise_once(name: str) -> None:
        turns[name] += 1
        if turns[name] == 1:
            raise ZeroDivisionError(name)

    before_turns(monkeypatch, raise_once)
    with app.workers(2):
        wait_until(lambda: min(turns.values()) > 1)
        see_that_the_pool_works(app, path, clock)
        may_end.set()
        wait_until(lambda: app.engine.task_counts_by_state() == {"completed": 2})
    assert sorted(str(each.exc_info[1]) for each in caplog.records if each.exc_info) == sorted(NAMES)


def test_a_recorder_that_hangs_holds_up_neither_leases_nor_schedules(
    app: Dura, path: Address, clock: ManualClock, may_end: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs, record = threading.Event(), recorder.record

    def slowly(*args: Any, **options: Any) -> recorder.Recorded:
        hangs.set()
        may_end.wait(120)
        return record(*args, **options)

    monkeypatch.setattr(periodic_jobs, "record", slowly)
    with app.workers(2):
        assert hangs.wait(60)
        see_that_the_pool_works(app, path, clock)
        may_end.set()


@pytest.mark.usefixtures("may_end")
def test_an_idle_pool_with_every_job_writes_nothing(
    app: Dura, engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    turns, writes, write = Counter(dict.fromkeys(NAMES, 0)), [], engine.database.write
    before_turns(monkeypatch, lambda name: turns.update([name]))
    monkeypatch.setattr(job_runner, "JOBS", [replace(job, pause=None) for job in JOBS])
    with app.workers(1):
        wait_until(lambda: min(turns.values()) > 1 and rows(path, "SELECT 1 FROM dura_pools"))
        with monkeypatch.context() as patch:

            def noting(operation: Any, *argument: Any, **options: Any) -> Any:
                if threading.current_thread().name in (
                    "dura-workers",
                    "dura-scheduler",
                    "dura-upkeep",
                    "dura-cleanup",
                ):
                    writes.append(operation)
                return write(operation, *argument, **options)

            patch.setattr(engine.database, "write", noting)
            before = turns.copy()
            wait_until(lambda: all(turns[name] > before[name] + 3 for name in NAMES))
    assert writes == []


def test_an_error_that_lasts_is_logged_once_and_tried_ever_more_rarely(
    engine: DurableEngine, now: list[float], caplog: pytest.LogCaptureFixture
) -> None:
    runner, tries, renewals = Runner(engine), [], []

    def turn() -> None:
        tries.append(now[0])
        if now[0] != 23:
            raise KeyError(now[0])

    runner.add("offering", turn)
    runner.add("lease renewal", lambda: renewals.append(now[0]) or 1 / 0)
    for now[0] in range(28):
        runner.run_due()
    assert (tries, renewals) == ([0, 1, 3, 7, 15, 23, 24, 25, 27], list(range(28)))
    assert [each.getMessage().split("'")[1] for each in caplog.records] == [
        "lease renewal",
        *["offering"] * 2,
    ]


@pytest.mark.parametrize(
    ("kind", "disconnected", "tried", "logged"),
    [(StoreError, False, 2, 1), (StoreBusy, False, 2, 0), (StoreBusy, True, 1, 0)],
)
def test_a_fault_of_the_store_is_logged_at_most_once_and_one_job_waits_for_a_server(
    engine: DurableEngine,
    caplog: pytest.LogCaptureFixture,
    kind: type[StoreError],
    disconnected: bool,
    tried: int,
    logged: int,
) -> None:
    runner, tries = Runner(engine), []

    def turn() -> None:
        tries.append(1)
        raise kind("trouble", path=engine.db_path, disconnected=disconnected)

    runner.add("offering", turn)
    runner.add("takeover", turn)
    runner.run_due()
    assert (len(tries), len(caplog.records)) == (tried, logged)


@pytest.mark.usefixtures("now")
def test_a_drain_registers_at_once_and_takes_nothing_over(engine: DurableEngine) -> None:
    runner, turns = Runner(engine), []
    runner.add("takeover", lambda: turns.append("takeover"))
    runner.add("registration", lambda: turns.append("registration"))
    runner.run_due()
    runner.run_due()
    runner.begin_drain()
    runner.run_due()
    assert turns == ["registration", "takeover", "registration"]


def test_the_recorder_has_its_turn_while_a_cleanup_hangs(engine: DurableEngine, now: list[float]) -> None:
    recorded, hangs, may_end = [], threading.Event(), threading.Event()
    with closing(Runner(engine)) as runner:
        runner.add("recorder", lambda: recorded.append(now[0]))
        runner.add("cleaner", lambda: hangs.set() or may_end.wait(120))
        runner.start()
        assert hangs.wait(60)

        def has_recorded_since() -> bool:
            now[0] += 1
            return any(recorded)

        wait_until(has_recorded_since)
        may_end.set()
    assert runner.between_batches()


def test_an_exit_in_a_job_does_not_end_its_thread(engine: DurableEngine) -> None:
    paced = threading.Event()
    with closing(Runner(engine)) as runner:
        runner.add("scheduler", sys.exit)
        runner.add("pacer", paced.set)
        runner.start()
        assert paced.wait(60)


@pytest.mark.parametrize("handler", [lambda *_: 1 / 0, lambda _number, _frame: 1 / 0], ids=["args", "named"])
def test_what_a_signal_handler_raises_during_a_job_ends_the_pool(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch, handler: Any
) -> None:
    before_turns(monkeypatch, lambda name: name == "journals" and signal.raise_signal(signal.SIGTERM))
    before = signal.signal(signal.SIGTERM, handler)
    try:
        with pytest.raises(ZeroDivisionError):
            run_workers(engine, handlers={}, worker_count=1, handle_signals=False)
    finally:
        signal.signal(signal.SIGTERM, before)
    wait_until(lambda: "dura-upkeep" not in [thread.name for thread in threading.enumerate()])
