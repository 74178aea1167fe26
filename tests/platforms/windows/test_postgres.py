"""A client on Windows, with the server whose URL is in `DURA_TEST_SERVER`."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest

from dura import AsyncContext, Context, Dura, DurableEngine, InvalidValue, Transaction
from dura.db.postgres.connection import _cancel_and_drain
from dura.errors import CommitUnknown
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from support.postgres.pools import HOUR, machine, pool, reaches, spawn
from support.postgres.proxy import Proxy
from support.postgres.server import RunningServer
from support.processes.waiting import wait_until
from support.stores.stores import own_connection, rows

pytestmark = [
    pytest.mark.windows,
    pytest.mark.skipif(
        not os.environ.get("DURA_TEST_SERVER"),
        reason="DURA_TEST_SERVER names no server; `.ci/run windows` starts one",
    ),
]

TEXT = "Grüße, 世界 🍵"
"""No legacy code page has all of it."""


@pytest.fixture(scope="module")
def running() -> Iterator[RunningServer]:
    with RunningServer(os.environ["DURA_TEST_SERVER"]) as server:
        yield server


@pytest.fixture
def address(running: RunningServer) -> str:
    return running.new_address()


@pytest.fixture
def app(address: str) -> Iterator[Dura]:
    app = Dura(address)
    with closing(app.engine):
        yield app
        assert app.engine.check() == ()


def listeners(address: str) -> set[int]:
    schema = address.rpartition("=")[2]
    found = rows(
        address,
        "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle' AND query = ?",
        f'LISTEN "{schema}"',
    )
    return {pid for (pid,) in found}


def test_ordinary_and_async_tasks_keep_their_values(app: Dura) -> None:
    @app.task
    def double(ctx: Context, text: str) -> str:
        return ctx.step("double", lambda: text * 2)

    @app.task
    async def measure(ctx: AsyncContext, text: str) -> int:
        await asyncio.sleep(0.01)
        return await ctx.step("measure", len, text)

    large = TEXT * 30_000  # More than a socket takes at once.
    with app.workers(2):
        doubled, measured = double.spawn(large), measure.spawn(TEXT)
        assert doubled.result(60) == large * 2
        assert measured.result(60) == len(TEXT)


def test_a_notification_wakes_a_pool_also_after_its_session_was_ended(app: Dura, address: str) -> None:
    with closing(DurableEngine(address)) as other, pool(other, lambda *_: "woken", poll_interval=HOUR):
        ended: set[int] = set()
        for _ in range(2):
            wait_until(lambda: listeners(address) - ended)
            assert reaches(app.engine, spawn(app.engine)) == "woken"
            ended.update(listeners(address))
            rows(
                address,
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ANY(?)",
                list(ended),
            )


def test_tasks_share_transactions_with_the_applications_tables(app: Dura, address: str) -> None:
    def book(tx: Transaction, item: str) -> None:
        tx.execute("INSERT INTO public.orders VALUES (?)", [item])

    @app.task
    def order(ctx: Context, item: str) -> None:
        ctx.transaction("book", book, item)

    with app.transaction() as tx:
        tx.execute("CREATE TABLE public.orders (item text)")
    with own_connection(address) as connection:
        app.using(connection).spawn(order, "rolled back")
        connection.rollback()
        placed = app.using(connection).spawn(order, TEXT)
    with app.workers(1):
        placed.result(60)
    assert rows(address, "SELECT item FROM public.orders") == [(TEXT,)]
    assert app.engine.task_counts_by_state() == {"completed": 1}


def test_an_async_connection_is_refused_by_its_name(app: Dura, running: RunningServer) -> None:
    async def emit() -> None:
        async with await psycopg.AsyncConnection.connect(running.url) as connection:
            app.using(connection).emit("paid")

    with (
        asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner,
        pytest.raises(InvalidValue, match=r"not psycopg\.AsyncConnection"),
    ):
        runner.run(emit())


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has a choice of loops")
def test_steps_can_use_async_connections_with_the_selector_policy(app: Dura, running: RunningServer) -> None:
    async def query() -> str:
        async with await psycopg.AsyncConnection.connect(running.url) as connection:
            [(text,)] = await (await connection.execute("SELECT %s", [TEXT])).fetchall()
        return str(text)

    @app.task
    async def ask(ctx: AsyncContext) -> str:
        return await ctx.step("query", query)

    asyncio.set_event_loop_policy(vars(asyncio)["WindowsSelectorEventLoopPolicy"]())
    try:
        with app.workers(1):
            assert ask.spawn().result(60) == TEXT
    finally:
        asyncio.set_event_loop_policy(None)


def test_a_killed_worker_is_taken_over_before_its_lease_ends(app: Dura, address: str) -> None:
    task_id = spawn(app.engine, name="hang")
    with machine(address, "first"):
        reaches(app.engine, task_id, "running")
    with machine(address, "second"):
        assert reaches(app.engine, task_id) == "second"


def test_a_cut_call_is_repeated_unless_it_may_have_committed(
    app: Dura, running: RunningServer, address: str
) -> None:
    def add_one(engine: DurableEngine) -> None:
        engine.update_state(namespace="n", key="k", fn=lambda value: value + 1, default=0)

    with Proxy(running, address) as proxy, closing(DurableEngine(proxy.address)) as remote:
        proxy.cut("before", "BEGIN")
        add_one(remote)
        proxy.cut("after", "\0COMMIT")
        with pytest.raises(CommitUnknown):
            add_one(remote)
        assert proxy.cuts == 2
    assert app.engine.list_state("n") == {"k": 2}


def test_a_connection_that_cannot_be_drained_is_lost_to_the_application(
    running: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.db.postgres.connection.DRAIN_SECONDS", 0)
    with closing(psycopg.connect(running.url)) as connection:
        connection.pgconn.send_query(b"SELECT 1")
        _cancel_and_drain(connection, lambda *_: False)
        assert connection.broken


def test_the_command_and_the_monitor_show_the_store(app: Dura, address: str) -> None:
    task_id = spawn(app.engine, name=TEXT)
    done = subprocess.run(
        [sys.executable, "-m", "dura", "tasks", address, "--json"],
        capture_output=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert [(task["task_id"], task["name"]) for task in json.loads(done.stdout)["tasks"]] == [(task_id, TEXT)]
    with Monitor(address) as monitor:
        page = monitor.snapshot(Want(tasks=TaskQuery())).tasks
    assert page is not None
    assert [task.name for task in page.tasks] == [TEXT]
