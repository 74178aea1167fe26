"""A process keeps its maximum of connections, and `using` needs none besides the application's."""

import threading
from contextlib import ExitStack, closing
from time import monotonic

import psycopg
import pytest

from dura import AsyncContext, Dura, DurableEngine, InvalidValue, StoreBusy, StoreError, TransactionError
from dura.app import start_pools
from dura.db.postgres.connect import Server
from dura.db.postgres.connection_pool import give_back
from dura.workers.pool import prepare_pool
from support.postgres.pools import pool, reaches, spawn
from support.processes.threads import together
from support.processes.waiting import wait_until
from support.stores.stores import own_connection, rows

pytestmark = pytest.mark.server


@pytest.fixture
def connections(monkeypatch) -> list[int]:
    """How many of dura's connections were open, each time that one was made."""
    connect, made, counts, lock = Server.connect, [], [], threading.Lock()

    def counted(*arguments):
        connection = connect(*arguments)
        with lock:
            made.append(connection.driver)
            counts.append(sum(not driver.closed for driver in made))
        return connection

    monkeypatch.setattr(Server, "connect", counted)
    return counts


@pytest.mark.parametrize(("option", "most"), [("", 20), ("&max_connections=8", 8)])
def test_async_transactions_and_a_second_engine_stay_within_the_maximum(path, connections, option, most):
    app, other = Dura(path + option), DurableEngine(path + option)

    @app.task
    async def order(ctx: AsyncContext, number: int) -> int:
        await ctx.transaction("take", lambda tx: len(tx.execute("SELECT pg_sleep(0.01)")))
        return await ctx.step("look", lambda: other.get_state(namespace="n", key="k", default=number))

    handles = [order.spawn(number) for number in range(60)]
    with closing(other), app.workers():
        assert [handle.result(60) for handle in handles] == list(range(60))
    assert max(connections) <= most
    assert app.engine.recent_failures() == []


def test_leases_are_renewed_while_all_other_connections_are_taken(path):
    app = Dura(path + "&max_connections=8")
    began, done = threading.Event(), threading.Event()

    @app.task(name="job")
    def job() -> None:
        began.set()
        assert done.wait(60)

    handle, shares = job.spawn(), app.engine.database._pool.shares
    options = start_pools.new_pool_state(
        app, stop_event=(stop := threading.Event()), concurrency=1, claim_timeout_secs=2
    )
    thread = threading.Thread(target=prepare_pool(options, 1, handle_signals=False))
    held = []
    thread.start()
    try:
        assert began.wait(60)
        assert all(
            permits.take(held, monotonic() + 60)
            for permits in (shares.leader, shares.calls, shares.transactions)
        )
        [first] = rows(path, "SELECT claim_expires_at FROM runs")
        wait_until(lambda: rows(path, "SELECT claim_expires_at FROM runs") > [first])
    finally:
        while held:
            give_back(held)
        done.set()
        stop.set()
        thread.join()
    assert handle.status() == "completed"


def test_a_transaction_that_finds_no_connection_says_how_to_get_more(path):
    app = Dura(path + "&max_connections=8")
    app.use(DurableEngine(app.path, busy_timeout_ms=0))
    held = []
    assert app.engine.database._pool.shares.transactions.take(held)

    def begin() -> None:
        with pytest.raises(StoreBusy, match=r"for transactions \(1\).*max_connections"), app.transaction():
            pass

    together(begin)


def test_pools_beyond_the_maximum_work_without_sessions(path, connections):
    with closing(DurableEngine(path + "&max_connections=8")) as engine, ExitStack() as pools:
        for queue in "abc":
            pools.enter_context(pool(engine, lambda *_: None, queues=[queue]))
        for queue in "abc":
            reaches(engine, spawn(engine, queue=queue))
    assert max(connections) <= 8


@pytest.mark.parametrize("most", ["7", "", "many"])
def test_a_maximum_that_cannot_work_is_refused(path, most):
    with pytest.raises(StoreError, match="max_connections must be a whole number from 8"):
        DurableEngine(f"{path}&max_connections={most}")


@pytest.mark.parametrize("autocommit", [False, True])
def test_using_opens_no_connection_even_as_the_first_call(engine, path, connections, autocommit):
    app = Dura(f"{path}&application_name=another")
    job = app.task(name="job")(lambda: None)
    with own_connection(path, autocommit=autocommit) as connection:
        connection.execute("SELECT 1")
        app.using(connection).spawn(job)
        app.using(connection).emit("paid")
        assert connection.info.transaction_status.name == ("IDLE" if autocommit else "INTRANS")
    assert connections == []
    assert engine.task_counts_by_state() == {"pending": 1}


def test_using_knows_the_database_under_another_address_without_asking(engine, path, server, connections):
    app = Dura(path)
    app.use(engine)
    engine.close()
    with psycopg.connect(f"{server.url}/.") as connection:
        app.using(connection).emit("paid")
    assert connections == []
    with (
        psycopg.connect(server.url, dbname="template1") as other,
        pytest.raises(InvalidValue, match="a different database"),
    ):
        app.using(other).emit("paid")


def test_a_connection_in_pipeline_mode_is_refused_and_stays_usable(engine, path):
    app = Dura(path)
    with own_connection(path) as connection:
        with connection.pipeline():
            waiting = connection.execute("SELECT 7")
            with pytest.raises(TransactionError, match="pipeline mode"):
                app.using(connection).emit("paid")
        assert waiting.fetchone() == (7,)
        app.using(connection).emit("paid")
    assert rows(path, "SELECT event_name FROM events") == [("paid",)]
    app.engine.close()
