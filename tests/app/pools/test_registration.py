"""Pools register, and the monitor knows which of them live and what they can run."""

import json
import socket
import sqlite3
import threading
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from importlib.metadata import version
from pathlib import Path

import pytest

from dura import Context, Dura, DurableEngine, Monitor, run_worker
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext
from dura.monitor.lists.store.workers import WORKERS
from dura.records import PoolRow, Want
from dura.store.claims import pool_registry
from dura.values.json_schema import check_answer
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry, seen
from support.stores.stores import Address, refusing, rows

pytestmark = pytest.mark.server


@dataclass
class Tree:
    branches: list[Tree]


@pytest.fixture
def app(engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)

    @app.task(queue="mail", priority=3, was="post", deadline=60)
    def send(
        ctx: Context, to: str, day: date = date(2026, 1, 31), password: str = "hunter2", *more: int
    ) -> None:
        """Send a letter.

        By post.
        """

    @app.task
    async def climb(tree: Tree) -> None: ...

    return app


def registered(engine: DurableEngine) -> tuple[PoolRow, ...]:
    return seen(engine, Want(pools=True)).pools


def listed(engine: DurableEngine) -> list[str]:
    snapshot = seen(engine, Want(workers=True))
    return [" ".join(map(plain, WORKERS.cells(row, CellContext(snapshot)))) for row in snapshot.workers]


def without_lock(engine: DurableEngine, queue: str = "default") -> Registration:
    """A pool behind PgBouncer."""
    registration = Registration(PoolState(engine=engine, handlers={"job": print}, queues=[queue]), ["w"], "")
    registration.renew()
    return registration


def test_an_idle_pool_is_listed_and_stays_so_after_its_stop(app: Dura, engine: DurableEngine) -> None:
    app.schedule("daily", 86_400, app.tasks["send"], "ana")
    with app.workers(2, concurrency=7, queues=["mail", "default"]):
        wait_until(lambda: registered(engine))
        [pool] = registered(engine)
        assert (pool.presence, pool.host, pool.version) == (
            "alive",
            socket.gethostname(),
            version("dura-tui"),
        )
        assert (pool.concurrency, pool.queues, pool.schedules) == (7, ("default", "mail"), ("daily",))
        assert (pool.task_names, pool.async_names) == (("climb", "post", "send"), ("climb",))
        assert ["alive 0" in line and "default, mail idle" in line for line in listed(engine)] == [True, True]
    assert ["○ stopped" in line for line in listed(engine)] == [True, True]


def test_the_registered_form_is_that_of_the_stored_parameters(
    app: Dura, engine: DurableEngine, path: Address
) -> None:
    with app.workers(1):
        by_name = engine.spawn_task(name="send", params={"to": "bo"}).task_id
        app.tasks["send"].handle(by_name).result(timeout=60)
        app.tasks["send"].spawn("ana", date(2026, 2, 1), "x", 1, 2)
        climb, send = seen(engine, Want(registered=True)).registered
    assert (send.queue, send.priority, send.about, send.served) == ("mail", 3, "Send a letter.", True)
    form = json.loads(rows(path, "SELECT definitions FROM dura_pools")[0][0])["send"]["form"]
    assert (form["required"], form["properties"]["day"]["default"]) == (["to"], "2026-01-31")
    assert "hunter2" not in json.dumps(form)
    for params, deadline in rows(path, "SELECT params, deadline_at FROM tasks"):
        check_answer(form, json.loads(params))
        assert deadline is not None
    assert json.loads(climb.form or "")["properties"] == {"tree": {}}


def test_a_single_worker_registers_without_the_async_tasks_that_it_cannot_run(
    app: Dura, engine: DurableEngine
) -> None:
    stop = threading.Event()
    options = {"handlers": app.handlers(), "worker_id": "chosen", "stop_event": stop}
    thread = threading.Thread(target=run_worker, args=(engine,), kwargs=options)
    thread.start()
    try:
        wait_until(lambda: any(line.startswith("chosen ● alive") for line in listed(engine)))
    finally:
        stop.set()
        thread.join()
    [pool] = registered(engine)
    assert (pool.presence, pool.task_names) == ("stopped", ("post", "send"))


def test_a_pool_without_a_lock_lives_by_its_heartbeat(engine: DurableEngine, clock: ManualClock) -> None:
    engine.spawn_task(name="job", params=None)
    engine.claim_task(worker_id="unregistered", timeout_secs=3600)
    registration = without_lock(engine)
    for renews, presence in ((True, "alive"), (False, "alive"), (False, "gone"), (True, "alive")):
        clock.advance(60)
        if renews:
            registration.renew()
        assert [row.presence for row in seen(engine, Want(workers=True)).workers] == ["unknown", presence]


@pytest.mark.session
def test_a_pool_with_a_lock_writes_only_if_its_row_is_lost(
    engine: DurableEngine, clock: ManualClock, path: Address
) -> None:
    lock = engine.database.pool_lock()
    registration = Registration(PoolState(engine=engine, handlers={"job": print}), ["w"], lock.suffix)
    try:
        registration.start()
        before, [pool] = rows(path, "SELECT * FROM dura_pools"), registered(engine)
        clock.advance(3600)
        registration.renew()
        assert (rows(path, "SELECT * FROM dura_pools"), pool.presence) == (before, "alive")
        rows(path, "DELETE FROM dura_pools")
        clock.advance(30)
        registration.renew()
        assert registered(engine) == (pool,)
    finally:
        lock.release()
    wait_until(lambda: registered(engine)[0].presence == "gone")


def test_a_pool_works_while_it_cannot_register_and_does_so_later(
    app: Dura, engine: DurableEngine, path: Address
) -> None:
    refusal = refusing(path, "dura_pools", "NEW.pid > 0")
    refusal.__enter__()
    with app.workers(1):
        app.tasks["send"].spawn("ana").result(timeout=60)
        assert registered(engine) == ()
        refusal.__exit__(None, None, None)
        wait_until(lambda: registered(engine))


def test_a_crash_loop_neither_fills_the_table_nor_hides_another_dead_pool(
    engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool_registry, "_KEPT_ALIKE", 1)
    monkeypatch.setattr(pool_registry, "MAX_LOST_PROCESSES", 1)
    for queue in ("mail", *["default"] * 6):
        without_lock(engine, queue)
        clock.advance(100)
    assert [pool.queues for pool in registered(engine)] == [("default",)] * 3 + [("mail",)]
    clock.advance(8 * 86_400)
    without_lock(engine)
    assert [pool.presence for pool in registered(engine)] == ["alive", "gone"]


def test_a_damaged_row_stops_neither_the_monitor_nor_a_pool(engine: DurableEngine, path: Address) -> None:
    without_lock(engine)
    columns = (
        "lock_number",
        "workers",
        "queues",
        "tasks",
        "schedules",
        "definitions",
        "blocked",
        "started_at",
    )
    rows(path, "UPDATE dura_pools SET " + ", ".join(f"{column} = '[x'" for column in columns))
    without_lock(engine)
    snapshot = seen(engine, Want(workers=True, registered=True))
    assert (len(snapshot.pools), [task.name for task in snapshot.registered]) == (2, ["job"])


@pytest.mark.sqlite
def test_a_backup_in_the_same_folder_has_no_live_pool(app: Dura, engine: DurableEngine, path: Path) -> None:
    with app.workers(1), closing(sqlite3.connect(path)) as connection:
        wait_until(lambda: registered(engine))
        connection.execute("VACUUM INTO ?", (str(backup := path.with_name("backup.db")),))
        with Monitor(backup) as monitor:
            assert [row.presence for row in monitor.snapshot(Want(workers=True)).workers] == ["gone"]
