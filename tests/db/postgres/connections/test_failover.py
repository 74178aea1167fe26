"""A run whose steps a failover has lost does not end as if they were there."""

import threading
from contextlib import closing

import psycopg
import pytest

from dura import AsyncContext, Context, Dura, GiveUp, TaskFailed
from support.postgres.pools import pool, reaches, spawn
from support.postgres.server import LocalServer, Standby
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = pytest.mark.server


def lose_once(path: str, calls: list[str]) -> None:
    if calls.count("first") == 1:
        rows(path, "DELETE FROM checkpoints WHERE checkpoint_name = 'first'")


@pytest.fixture
def engine(engine):
    """One that has been connected to another server before."""
    engine.close()
    engine.database._pool.server._identities.add("another")
    return engine


@pytest.fixture
def app(engine):
    app = Dura(engine.db_path)
    app.use(engine)
    return app


@pytest.mark.parametrize("end", ["returns", "gives up", "restarts", "async"])
def test_a_lost_step_runs_again_before_its_task_ends(app, path, end):
    calls = []

    @app.task
    def ordinary(ctx: Context, restarted: bool = False) -> None:
        if restarted:
            return
        ctx.step("first", calls.append, "first")
        ctx.step("second", calls.append, "second")
        lose_once(path, calls)
        if end == "gives up":
            raise GiveUp("no")
        if end == "restarts":
            ctx.restart(restarted=True)

    @app.task
    async def concurrent(ctx: AsyncContext) -> None:
        await ctx.step("first", calls.append, "first")
        await ctx.step("second", calls.append, "second")
        lose_once(path, calls)

    handle = (concurrent if end == "async" else ordinary).spawn()
    with app.workers(1):
        if end == "gives up":
            with pytest.raises(TaskFailed):
                handle.result(60)
        else:
            handle.result(60)
    assert calls == ["first", "second", "first"]
    assert len(app.engine.recent_failures()) == (end == "gives up")


def test_so_does_a_lost_map(app, path):
    runs = []
    double = app.task(name="double")(lambda number: 2 * number)

    @app.task
    def job(ctx: Context) -> None:
        runs.append(ctx.attempt)
        ctx.map("doubles", double, [])
        if len(runs) == 1:
            rows(path, "DELETE FROM checkpoints WHERE checkpoint_name = 'doubles'")

    handle = job.spawn()
    with app.workers(1):
        handle.result(60)
    assert runs == [1, 1]


@pytest.mark.parametrize("completes_itself", [False, True])
def test_so_does_that_of_a_handler_of_the_engine(engine, path, completes_itself):
    calls = []

    def job(engine, task):
        engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: calls.append("first"))
        lose_once(path, calls)
        if completes_itself:
            engine.complete_run(run_id=task.run_id)

    with pool(engine, job):
        reaches(engine, spawn(engine))
    assert calls == ["first", "first"]


@pytest.mark.parametrize("ships", [True, False])
def test_a_booking_that_an_asynchronous_replica_has_missed_is_made_again_before_its_task_goes_on(ships):
    claimed, cut_off, booked, promoted = (threading.Event() for _ in range(4))
    shipped = []
    with LocalServer(fsync="off") as primary, Standby(primary) as standby:
        app = Dura(primary.new_address().replace("host=", f"host={standby.folder},"))

        def book(tx) -> str:
            return tx.execute("INSERT INTO public.bookings DEFAULT VALUES RETURNING id")[0][0]

        @app.task
        def order(ctx: Context) -> str:
            claimed.set()
            assert cut_off.wait(60)
            booking = ctx.transaction("book", book)
            booked.set()
            assert promoted.wait(60)
            if ships:
                ctx.step("ship", shipped.append, booking)
            return booking

        with closing(app.engine), psycopg.connect(standby.url, autocommit=True) as replica:
            with app.transaction() as tx:
                tx.execute("CREATE TABLE public.bookings (id text DEFAULT gen_random_uuid())")
            handle = order.spawn()
            with app.workers(1):
                assert claimed.wait(60)
                [(position,)] = rows(primary.url, "SELECT pg_current_wal_lsn()::text")
                wait_until(
                    lambda: replica.execute("SELECT pg_last_wal_replay_lsn() >= %s", [position]).fetchone()[0]
                )
                standby.settings["primary_conninfo"] = ""
                replica.close()
                standby.stop()
                standby.start()
                cut_off.set()
                assert booked.wait(60)
                primary.stop()
                rows(standby.url, "SELECT pg_promote()")
                assert app.engine.get_task(handle.task_id).state == "running"
                promoted.set()
                booking = handle.result(60)
            assert rows(standby.url, "SELECT id FROM public.bookings") == [(booking,)]
            assert (shipped, app.engine.check()) == ([booking] * ships, ())
