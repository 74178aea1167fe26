"""A process that is killed after it was asked to stop has not crashed, unless that keeps happening to a task."""

import itertools
import os
import threading

import pytest

from dura import Context, Dura
from dura.monitor import Monitor
from dura.records import Cause, Want
from dura.store.claims import pool_registry
from dura.store.claims.crash_blame import MAX_EXCUSED_KILLS, deaths_of
from dura.workers.background.pool_heartbeat import Registration, register_stop
from dura.workers.leases import prune_pools
from dura.workers.pool_state import PoolState
from dura.workers.processes.supervisor_protocol import Stop, Supervision
from support.processes.waiting import ask_to_stop, kill, wait_until
from support.stores.pools import hurry
from support.stores.stores import rows

LEASE = 1000

numbers = itertools.count()


class Pool:
    """A registered pool that has claimed a run, and will never give it back."""

    def __init__(self, engine, supervision=None):
        self._stop, worker = threading.Event(), f"hôte:{next(numbers)}:worker_0"
        options = PoolState(engine=engine, handlers={}, stop_event=self._stop, supervision=supervision)
        self._registration = Registration(options, [worker], "")
        self._registration.start()
        self.claim = engine.claim_task(worker_id=worker, timeout_secs=LEASE)

    def drain(self):
        self._stop.set()
        self._registration.renew()


def take_back(engine, clock):
    clock.advance(LEASE)
    assert engine.claim_task(worker_id="other", queue="none") is None


def kill_during_stop(engine, clock):
    pool = Pool(engine)
    pool.drain()
    take_back(engine, clock)
    return pool.claim


def spawn(engine, max_reclaims=0):
    return engine.spawn_task(name="job", params={}, max_reclaims=max_reclaims).task_id


def test_kills_during_stops_neither_blame_a_task_nor_make_it_a_suspect(engine, clock, path, monkeypatch):
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)

    @app.task(crashes=1)
    def load(ctx: Context) -> str:
        return "loaded"

    handle = load.spawn()
    for _ in range(3):
        claim = kill_during_stop(engine, clock)
    deaths = engine.database.read(lambda connection: deaths_of(connection, claim.run_id))
    assert (deaths.in_a_row, deaths.blamed) == (0, 0)
    with app.workers(1):
        assert handle.result(timeout=60) == "loaded"


def test_only_the_other_deaths_count_towards_max_reclaims(engine, clock):
    task, states = spawn(engine, max_reclaims=1), []
    for _ in range(2):
        kill_during_stop(engine, clock)
        states.append(engine.get_task(task).state)
        Pool(engine)
        take_back(engine, clock)
        states.append(engine.get_task(task).state)
    assert states == ["pending", "pending", "pending", "failed"]


def test_a_task_that_always_gets_its_process_stopped_and_killed_reaches_its_limit(engine, clock):
    task = spawn(engine)
    kill_during_stop(engine, clock)
    engine.checkpoint(task_id=task, step_name="progress starts the count again", fn=lambda: 1)
    for _ in range(MAX_EXCUSED_KILLS):
        kill_during_stop(engine, clock)
    assert engine.get_task(task).state == "pending"
    kill_during_stop(engine, clock)
    assert engine.get_task(task).failure_reason["type"] == "PoisonRun"


def test_a_lease_that_expired_before_the_stop_is_a_crash(engine, clock):
    task, pool = spawn(engine), Pool(engine)
    clock.advance(LEASE + 1)
    pool.drain()
    take_back(engine, clock)
    assert engine.get_task(task).state == "failed"


@pytest.mark.parametrize(("is_stopped", "state"), [(True, "pending"), (False, "failed")])
def test_a_supervised_process_is_excused_if_it_is_stopped_but_not_if_it_is_replaced(
    engine, clock, is_stopped, state
):
    task, pool = spawn(engine), Pool(engine, Supervision(1, print))
    if is_stopped:
        assert register_stop(engine.database, [os.getpid()])
    pool.drain()
    take_back(engine, clock)
    assert engine.get_task(task).state == state


def test_a_supervised_process_records_a_stop_that_came_before_it_could_register(engine, clock):
    task, supervision = spawn(engine), Supervision(1, print)
    assert register_stop(engine.database, [os.getpid()])
    pool = Pool(engine, supervision)
    supervision.note_stop(Stop(is_of_pool=True))
    pool.drain()
    take_back(engine, clock)
    assert engine.get_task(task).state == "pending"


def test_the_record_of_a_stop_outlives_pruning_until_the_runs_are_taken_back(
    engine, clock, path, monkeypatch
):
    monkeypatch.setattr(pool_registry, "_MAX_ENDED_POOLS", 0)
    task = spawn(engine)
    Pool(engine).drain()
    clock.advance(pool_registry.SILENT_SECONDS + 1)
    prune_pools(engine.database, engine.database.now())
    take_back(engine, clock)
    assert engine.get_task(task).state == "pending"
    prune_pools(engine.database, engine.database.now())
    assert rows(path, "SELECT pool_id FROM dura_pools") == []


@pytest.mark.crash
@pytest.mark.session
@pytest.mark.parametrize("processes", [1, 2])
def test_a_task_survives_a_deploy_that_kills_its_draining_process(store, start_pool, ledger, processes):
    task = ledger.spawn(store, max_reclaims=0)
    pool = start_pool(grace=600, processes=processes)
    process = ledger.wait_for("begins")
    recorded = f"SELECT 1 FROM dura_pools WHERE pid = {process} AND stop_asked_at IS NOT NULL"
    ask_to_stop(pool.process.pid)
    wait_until(lambda: rows(store.db_path, recorded))
    kill(process)
    pool.end()
    ledger.go()
    start_pool()
    wait_until(lambda: store.get_task(task).state in ("completed", "failed"))
    assert store.get_task(task).state == "completed"


def test_the_monitor_counts_no_kill_during_a_stop_as_a_crash(engine, clock, path):
    task_id = spawn(engine, max_reclaims=1)
    for _ in range(3):
        kill_during_stop(engine, clock)
    Pool(engine)
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(Want(leases=1, task_id=task_id))
    [lease] = snapshot.leases
    assert (lease.reclaims, lease.excused, lease.fails_at_expiry) == (3, 3, False)
    assert snapshot.task.attempts[-1].excused == 3
    assert Cause.CRASHES not in [reason.cause for reason in snapshot.task.why]
