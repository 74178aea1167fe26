"""Processes that end without being asked to stop are counted across pools, and a crash loop raises an alarm."""

import itertools
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest

from dura import DurableEngine
from dura.monitor.format.cells import plain
from dura.monitor.lists.store.workers import without_ended
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.records import Want
from dura.records.monitor.pools import lost_lately
from dura.store.claims import pool_registry
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import seen

pytestmark = pytest.mark.server


class Process:
    """A pool with a real lock and a real row, but without threads."""

    def __init__(self, engine: DurableEngine, pid: int, *, locks: bool = True) -> None:
        self.engine, self.pid = engine, pid
        self.lock = engine.database.pool_lock() if locks else None
        self.options = PoolState(engine=engine, handlers={"job": print})
        self.registration = Registration(self.options, [f"w{pid}"], self.lock.suffix if self.lock else "")
        self.registration._facts = self.registration._facts._replace(host="web", pid=pid)
        self.registration.start()
        self.registration.renew()

    def ask_to_stop(self) -> None:
        self.options.stop_event.set()
        self.registration.renew()

    def kill(self) -> None:
        if self.lock is not None:
            self.lock.release()
            self.lock = None
            wait_until(lambda: not self._lives())

    def _lives(self) -> bool:
        found = seen(self.engine, Want(pools=True)).pools
        return any(pool.pid == self.pid and pool.presence == "alive" for pool in found)


@pytest.fixture
def start(engine: DurableEngine) -> Iterator[Callable[..., Process]]:
    started: list[Process] = []
    pids = itertools.count(1)

    def start(**options: bool) -> Process:
        started.append(Process(engine, next(pids), **options))
        return started[-1]

    yield start
    for each in started:
        if each.lock is not None:
            each.lock.release()


def lost(engine: DurableEngine) -> list[int]:
    snapshot = seen(engine, Want(pools=True))
    return [pool.pid for pool in lost_lately(snapshot.pools, snapshot.taken_at)]


def said(engine: DurableEngine) -> list[str]:
    snapshot = seen(engine, with_verdict(Want()))
    return [plain(each.text) for each in alarms(problems(snapshot, snapshot.taken_at))]


def test_a_process_is_lost_for_an_hour_unless_it_was_asked_to_stop(engine, clock: ManualClock, start) -> None:
    start(locks=False)
    start(locks=False).ask_to_stop()
    start(locks=False).registration.stop()
    assert lost(engine) == []
    clock.advance(pool_registry.SILENT_SECONDS + 1)
    assert lost(engine) == [1]
    clock.advance(3_600)
    assert lost(engine) == []


@pytest.mark.session
@pytest.mark.parametrize(("gap", "lasts"), [(2, 300), (600, 1_200)])
def test_a_crash_loop_warns_while_a_successor_runs_and_ends_with_the_deaths(
    engine, clock: ManualClock, start, gap: int, lasts: int
) -> None:
    process = start()
    for _ in range(3):
        assert said(engine) == []
        clock.advance(gap)
        process.kill()
        process = start()
    [line] = said(engine)
    assert line.startswith("worker processes keep dying: 3 died in ")
    assert line.endswith("0s ago (web:3)")
    clock.advance(lasts - 1)
    assert len(said(engine)) == 1
    clock.advance(1)
    assert said(engine) == []


@pytest.mark.session
def test_processes_that_die_together_are_no_crash_loop(engine, clock: ManualClock, start) -> None:
    children = [start() for _ in range(3)]
    clock.advance(600)
    for child in children:
        child.kill()
        start()
        clock.advance(5)
    assert (lost(engine), said(engine)) == ([1, 2, 3], [])


@pytest.mark.session
def test_a_rolling_deploy_loses_no_process_even_if_it_kills_after_the_grace(
    engine, clock: ManualClock, start
) -> None:
    for old in [start() for _ in range(3)]:
        old.ask_to_stop()
        clock.advance(120)
        old.kill()
        start()
    assert (lost(engine), said(engine)) == ([], [])


@pytest.mark.session
def test_clean_stops_do_not_push_out_the_rows_of_lost_processes(
    engine, clock: ManualClock, start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool_registry, "_KEPT_ALIKE", 1)
    oldest = start()
    for _ in range(3):
        start(locks=False).registration.stop()
    oldest.kill()
    start()
    assert lost(engine) == [1]
    clock.advance(3_600)
    start()
    assert [pool.pid for pool in seen(engine, Want(pools=True)).pools] == [6, 5, 4]


@pytest.mark.session
def test_a_survivor_notices_a_death_without_a_successor(engine, clock: ManualClock, start) -> None:
    survivor = start()
    start().kill()
    clock.advance(pool_registry.HEARTBEAT_SECONDS)
    survivor.registration.renew()
    assert lost(engine) == [2]
    clock.advance(3 * 3_600)
    start()
    assert lost(engine) == []


@pytest.mark.session
@pytest.mark.parametrize(
    ("left", "dated"), [("lease", 60), ("task", 600), ("paused task", 10_800), ("", 10_800)]
)
def test_a_death_that_no_pool_saw_is_dated_by_the_work_that_was_left(
    engine, clock: ManualClock, start, left: str, dated: int
) -> None:
    process, died_at = start(), clock()
    if left == "lease":
        engine.spawn_task(name="job", params=None)
        engine.claim_task(worker_id="w1", timeout_secs=60)
    process.kill()
    engine.spawn_task(name="unknown to it", params=None)
    clock.advance(600)
    if "paused" in left:
        engine.pause_queue("default")
    if "task" in left:
        engine.spawn_task(name="job", params=None)
    clock.advance(10_200)
    start()
    lost_at = seen(engine, Want(pools=True)).pools[-1].lost_at
    assert lost_at == died_at + timedelta(seconds=dated)


def test_status_only_counts_the_workers_that_have_ended_and_hold_no_run(
    engine, clock: ManualClock, start
) -> None:
    def listed() -> tuple[str, list[str]]:
        snapshot = seen(engine, Want(workers=True))
        table = without_ended(snapshot)
        return table.title, [worker.worker_id for worker in table.records(snapshot)]

    for _ in range(3):
        worker_id = f"w{start(locks=False).pid}"
        engine.spawn_task(name="job", params=None)
        engine.complete_run(run_id=engine.claim_task(worker_id=worker_id).run_id, result=None)
    assert listed() == ("Workers", ["w1", "w2", "w3"])
    clock.advance(pool_registry.SILENT_SECONDS + 1)
    assert listed() == ("Workers, not showing 2 that have ended", ["w3"])
    engine.spawn_task(name="job", params=None)
    engine.claim_task(worker_id="w1")
    start(locks=False)
    assert listed() == ("Workers, not showing 2 that have ended", ["w1", "w4"])
