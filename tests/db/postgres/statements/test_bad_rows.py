"""A task or schedule that is locked, damaged or refused by the server does not keep a periodic job from the others."""

import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from random import Random

import psycopg
import pytest

from dura import Context, Dura, DurableEngine, EngineError, Every, Limit, Notice, process_task
from dura.app.periodic_jobs import Cleaner
from dura.app.scheduler import Scheduler
from dura.base.reserved_names import LIMIT_EVENT
from dura.store.claims import deadlines
from dura.store.maintenance import delete_in_batches
from dura.store.scheduling import schedules
from dura.store.waits import messages
from dura.workers.background import periodic_jobs
from dura.workers.background.periodic_jobs import Offering
from support.postgres.server import LocalServer
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.clocks import ManualClock

pytestmark = pytest.mark.server

LONG = Random(0).randbytes(2000).hex()


@pytest.fixture
def app(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> Dura:
    monkeypatch.setattr(periodic_jobs, "_LATE_SECONDS", 0)
    monkeypatch.setattr(messages, "OFFER_BATCH", 2)
    for module in (schedules, delete_in_batches):
        monkeypatch.setattr(module, "BATCH", 2)
    app = Dura(engine.db_path)
    app.use(engine)
    return app


@pytest.fixture
def connection(server: LocalServer, app: Dura) -> Iterator[psycopg.Connection]:
    with psycopg.connect(server.url) as connection:
        yield connection
        connection.rollback()


def sql(app: Dura, statement: str, *values: object) -> list:
    return app.engine.database.write(lambda tx: tx.execute(statement, values).fetchall())


def turns(turn, count: int = 8) -> None:
    """Call a job as a pool does, which goes on after an error."""
    for _ in range(count):
        try:
            turn()
        except EngineError:
            traceback.print_exc()


def beside(connection: psycopg.Connection, call):
    """Return the result of a call that must not wait for the open transaction, and then roll that back."""
    with ThreadPoolExecutor(1) as thread:
        try:
            return thread.submit(call).result(60)
        finally:
            connection.rollback()


@contextmanager
def refusing(app: Dura, task_id: str, state: str) -> Iterator[None]:
    """Let the server refuse one state of one task."""
    sql(app, f"ALTER TABLE tasks ADD CONSTRAINT refused CHECK (task_id != '{task_id}' OR state != '{state}')")
    try:
        yield
    finally:
        sql(app, "ALTER TABLE tasks DROP CONSTRAINT refused")


def test_a_deadline_is_kept_behind_a_full_batch_of_locked_tasks(app, connection, clock: ManualClock) -> None:
    job = app.task(name="job", deadline=5)(lambda: None)
    locked = [job.spawn() for _ in range(deadlines.BATCH)]
    other = job.options(deadline=6).spawn()
    for handle in locked:
        app.using(connection).send(handle, 1)
    clock.advance(10)
    watch = periodic_jobs.DeadlineWatch(app.engine)
    turns(watch.turn)
    assert (locked[0].status(), other.status()) == ("pending", "failed")
    connection.commit()
    turns(watch.turn)
    assert {handle.status() for handle in locked} == {"failed"}


def test_a_late_task_that_is_refused_is_reported_and_keeps_its_undo_steps(app, clock: ManualClock) -> None:
    undone: list[str] = []

    @app.task(deadline=5)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", undone.append, "refund")
        ctx.receive("answer", int)

    with app.workers(1):
        bad = order.spawn()
        wait_until(lambda: bad.status() == "sleeping")
    other, watch = order.spawn(), periodic_jobs.DeadlineWatch(app.engine)
    clock.advance(10)
    with refusing(app, bad.task_id, "pending"):
        turns(watch.turn)
        assert (bad.status(), other.status()) == ("sleeping", "failed")
        with pytest.raises(EngineError, match="refused"):
            watch.turn()
    with app.workers(1):
        wait_until(lambda: bad.status() == "failed")
    assert undone == ["refund"]


def test_a_task_fails_although_its_notice_cannot_be_stored(app, clock: ManualClock, caplog) -> None:
    @app.on_failure
    @app.task(name=LONG[:2100])
    def tell(notice: Notice) -> None: ...

    late = app.task(name="job", deadline=5)(lambda: None).spawn()
    app.register_rules()
    clock.advance(10)
    turns(periodic_jobs.DeadlineWatch(app.engine).turn)
    assert late.status() == "failed"
    assert f"task {late.task_id} should cause a notification" in caplog.text
    assert "but the notification task cannot be spawned" in caplog.text


def with_offers(app: Dura, clock: ManualClock) -> list:
    """Return three tasks that have set a message aside, one after the other."""

    @app.task(name="job")
    def job(ctx: Context) -> None:
        ctx.receive("number", int)

    handles = [job.spawn() for _ in range(3)]
    for each in handles:
        each.send("text")
        # A pool has an `Offering` of its own, whose first turn may come late and wake these tasks.
        while task := app.engine.claim_task(worker_id="w1"):
            process_task(app.engine, handlers=app.handlers(), task=task)
        clock.advance(0.1)
    assert [each.status() for each in handles] == ["sleeping"] * 3
    clock.advance(60)
    return handles


@pytest.mark.parametrize("at_start", [False, True])
def test_a_message_is_offered_behind_a_full_batch_of_locked_tasks(app, connection, clock, at_start) -> None:
    handles = with_offers(app, clock)
    if at_start:
        sql(app, "UPDATE dura_messages SET wake_at = NULL")
    for handle in handles[:2]:
        app.using(connection).send(handle, 1, topic="other")
    offering = Offering(app.engine, {"job"} if at_start else ())

    def turn() -> None:
        clock.advance(5)
        offering.turn()

    turns(turn)
    assert [each.status() for each in handles] == ["sleeping", "sleeping", "pending"]
    connection.commit()
    turns(turn)
    assert {each.status() for each in handles} == {"pending"}


@pytest.mark.parametrize("names", [(), ("job",)])
def test_a_message_is_offered_beside_one_whose_number_overflows(app, clock, names) -> None:
    handles = with_offers(app, clock)
    sql(app, "UPDATE dura_messages SET wakes = ? WHERE task_id = ?", 2**63 - 1, handles[0].task_id)
    offering = Offering(app.engine, names)
    turns(lambda: (clock.advance(5), offering.turn()))
    assert [each.status() for each in handles] == ["sleeping", "pending", "pending"]


def spawned(app: Dura) -> list[str]:
    return sorted(name for (name,) in sql(app, "SELECT task_name FROM tasks WHERE scheduled_for IS NOT NULL"))


def test_a_schedule_is_served_behind_a_full_batch_of_locked_ones(app, connection, clock) -> None:
    job = app.task(name="job")(lambda: None)
    for name, seconds in (("a", 50), ("b", 50), ("c", 60)):
        app.add_schedule(name, Every(seconds), job)
    for name in "ab":
        app.using(connection).remove_schedule(name)
    clock.advance(60)
    scheduler = Scheduler(app.engine, app.name, {}, app.tasks)
    turns(scheduler.spawn_due, 3)
    assert spawned(app) == ["job"]
    connection.rollback()
    turns(scheduler.spawn_due)
    assert spawned(app) == ["job"] * 3


def test_a_schedule_of_the_code_is_served_behind_one_whose_limit_is_locked(app, connection, clock) -> None:
    limited = app.task(name="limited", limit=Limit("crm", 1))(lambda: None)
    app.schedule("a", Every(60), limited)
    app.schedule("b", Every(60), app.task(name="other")(lambda: None))
    scheduler = Scheduler(app.engine, app.name, app.schedules)
    # A spawn of 2.5.0 in an open transaction holds this lock.
    [(schema,)] = sql(app, "SELECT current_schema()")
    connection.execute("SELECT set_config('search_path', %s, true)", (schema,))
    connection.execute("SELECT lock_name(%s, false)", (f"{LIMIT_EVENT}crm",))
    clock.advance(60)
    scheduler.spawn_due()
    assert spawned(app) == ["other"]
    connection.commit()
    turns(scheduler.spawn_due)
    assert spawned(app) == ["limited", "other"]


def test_a_schedule_is_served_beside_one_whose_priority_overflows(app, clock, caplog) -> None:
    job = app.task(name="job")(lambda: None)
    for name in "ab":
        app.add_schedule(name, Every(60), job)
    damage = "UPDATE dura_schedules SET value = replace(value, ?, ?) WHERE name = 'a'"
    sql(app, damage, '"priority": 0', f'"priority": {2**70}')
    clock.advance(60)
    turns(Scheduler(app.engine, app.name, {}, app.tasks).spawn_due)
    assert spawned(app) == ["job"]
    assert "schedule 'a' is not spawning tasks" in caplog.text


def test_a_pool_registers_its_schedules_while_another_schedule_is_being_added(app, connection, clock) -> None:
    job = app.task(name="job")(lambda: None)
    app.schedule("nightly", Every(60), job)
    app.using(connection).add_schedule("added", Every(60), job)
    scheduler = beside(connection, lambda: Scheduler(app.engine, app.name, app.schedules))
    clock.advance(60)
    scheduler.spawn_due()
    assert spawned(app) == ["job"]


@pytest.mark.parametrize("own", [None, timedelta(hours=1)])
def test_cleanup_passes_locked_tasks_and_removes_them_later(app, connection, clock, own) -> None:
    job = app.task(name="job", retention=own)(lambda: None)
    app.register_rules()
    handles = [job.spawn() for _ in range(5)]
    for _ in handles:
        app.engine.complete_run(run_id=claim(app.engine).run_id, result=None)
        clock.advance(1)
    for handle in handles[:2]:
        app.using(connection).cancel(handle)
    app.using(connection).spawn(job)
    clock.advance(86_400)
    cleaner = Cleaner(app.engine, timedelta(hours=2), task_names=app.tasks)
    assert beside(connection, cleaner.clean) == 3
    assert cleaner.clean() == 2
