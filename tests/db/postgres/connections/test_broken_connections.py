"""A call returns after its commit, or says whether its outcome is known. A pool loses neither runs nor attempts."""

import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import pytest

from dura import (
    ClaimedTask,
    CommitUnknown,
    Context,
    Dura,
    DurableEngine,
    EventTimeout,
    StoreBusy,
    StoreError,
    Transaction,
)
from dura.db.postgres.connect import Server
from dura.db.postgres.connection import ServerConnection
from support.postgres.pools import HOUR, pool, reaches, spawn
from support.postgres.proxy import Proxy, When
from support.postgres.server import LocalServer
from support.processes.threads import together
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.stores import plain, rows

pytestmark = pytest.mark.server


@pytest.fixture(autouse=True)
def unprepared(monkeypatch: pytest.MonkeyPatch) -> None:
    """The proxy recognises statements by their text, which is not sent for a prepared one."""
    monkeypatch.setattr("dura.db.postgres.binding._MAX_PREPARED_STATEMENTS", 0)


@pytest.fixture
def proxy(server: LocalServer, path: str, engine: DurableEngine) -> Iterator[Proxy]:
    with Proxy(server, path) as running:
        yield running


@pytest.fixture
def remote(proxy: Proxy) -> DurableEngine:
    """An engine behind the proxy, on the store of `engine`."""
    return DurableEngine(proxy.address)


def add_one(engine: DurableEngine) -> None:
    engine.update_state(namespace="n", key="k", fn=lambda value: value + 1, default=0)


def step(engine: DurableEngine, task: ClaimedTask) -> int:
    return engine.checkpoint(
        task_id=task.task_id,
        step_name="s",
        fn=lambda: 7,
        owner_run_id=task.run_id,
        claim_token=task.claim_token,
    )


@pytest.mark.parametrize("when", ["before", "during", "after"])
def test_a_call_that_is_cut_before_its_commit_is_repeated(
    proxy: Proxy, remote: DurableEngine, when: When
) -> None:
    proxy.cut(when, "BEGIN")
    add_one(remote)
    assert (proxy.cuts, remote.list_state("n")) == (1, {"k": 1})


@pytest.mark.parametrize("when", ["before", "during", "after"])
def test_a_call_that_is_cut_at_its_commit_is_unknown_and_not_repeated(
    proxy: Proxy, remote: DurableEngine, when: When
) -> None:
    proxy.cut(when, "\0COMMIT")
    with pytest.raises(CommitUnknown, match="may or may not have been stored"):
        add_one(remote)
    add_one(remote)
    assert remote.list_state("n") == {"k": 1 if when == "before" else 2}


def test_each_caller_in_a_batch_is_told_the_truth(proxy: Proxy, remote: DurableEngine, path: str) -> None:
    plan: list[When | None] = [None, "after", None, "before"]
    told, cuts = set(), iter(plan * 5)

    def write(thread: int) -> None:
        for number in range(20):
            with suppress(CommitUnknown):
                spawn(remote, name=f"{thread} {number}")
                told.add(f"{thread} {number}")

    proxy.on_message = lambda message: next(cuts, None) if b"\0COMMIT" in message else None
    together(*(partial(write, thread) for thread in range(6)))
    there = dict(rows(path, "SELECT task_name, count(*) FROM tasks GROUP BY 1"))
    assert told < there.keys()
    assert set(there.values()) == {1}


def test_a_call_that_cannot_reconnect_says_that_nothing_was_written(
    proxy: Proxy, engine: DurableEngine
) -> None:
    remote = DurableEngine(proxy.address, busy_timeout_ms=100)
    proxy.cut("after", "BEGIN", stays_down=True)
    with pytest.raises(StoreBusy, match="Nothing was written") as caught:
        add_one(remote)
    assert caught.value.disconnected
    assert engine.list_state("n") == {}


@pytest.mark.parametrize("when", ["before", "during", "after"])
def test_the_result_of_a_step_is_stored_again(
    proxy: Proxy, remote: DurableEngine, path: str, when: When
) -> None:
    task = started(remote, lease=HOUR)
    proxy.cut(when, "keep_steps")
    assert step(remote, task) == 7
    assert (proxy.cuts, rows(path, "SELECT state FROM checkpoints")) == (1, [("7",)])


def test_a_result_stays_unknown_if_it_cannot_be_stored_again(proxy: Proxy, path: str) -> None:
    remote = DurableEngine(proxy.address, busy_timeout_ms=200)
    task = started(remote, lease=HOUR)
    proxy.cut("after", "keep_steps", stays_down=True)
    with pytest.raises(CommitUnknown):
        step(remote, task)
    assert rows(path, "SELECT state FROM checkpoints") == [("7",)]


def test_the_commit_of_a_failed_transaction_is_an_error(path: str) -> None:
    with closing(Server(path).connect()) as connection:
        with suppress(StoreError):
            connection.execute_script("BEGIN; SELECT 1 / 0")
        with pytest.raises(StoreError, match="Nothing was written"):
            connection.commit()


@pytest.mark.parametrize("text", ["take_turns", "the result"], ids=["claim", "settle and claim"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_worker_gives_back_the_run_that_it_never_received(
    proxy: Proxy, remote: DurableEngine, engine: DurableEngine, when: When, text: str
) -> None:
    tasks, ran = [spawn(engine) for _ in range(3)], []

    def job(_: DurableEngine, task: ClaimedTask) -> str:
        ran.append(task.task_id)
        return "the result"

    proxy.cut(when, text)
    with pool(remote, job, worker_count=1):
        wait_until(lambda: engine.task_counts_by_state() == {"completed": 3})
    assert (proxy.cuts, ran) == (1, tasks)


@pytest.mark.parametrize("when", ["before", "after"])
def test_a_handler_that_loses_its_connection_keeps_its_attempt(
    proxy: Proxy, remote: DurableEngine, engine: DurableEngine, when: When
) -> None:
    proxy.cut(when, "INSERT INTO state")
    with pool(remote, lambda engine, _: add_one(engine)):
        reaches(engine, spawn(engine))
    assert proxy.cuts == 1


@pytest.mark.parametrize(
    "text", ["INSERT INTO state", "INSERT INTO waits", "INSERT INTO ledger", "\x0bCOMMIT"]
)
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_function_that_loses_its_connection_keeps_its_attempt_and_books_once(
    proxy: Proxy, remote: DurableEngine, engine: DurableEngine, path: str, when: When, text: str
) -> None:
    app = Dura(proxy.address)
    app.use(remote)

    def book(tx: Transaction) -> None:
        if not proxy.cuts:
            proxy.cut(when, text)
        tx.execute("INSERT INTO ledger VALUES (1)")

    @app.task(name="job")
    def job(ctx: Context) -> None:
        ctx.transaction("book", book)
        ctx.step("count", add_one, remote)
        ctx.sleep("nap", 0.01)

    with plain(path) as connection:
        connection.execute("CREATE TABLE public.ledger (entry integer)")
        try:
            with pool(remote, app.handlers()["job"], worker_count=1):
                task_id = job.spawn().task_id
                reaches(engine, task_id)
            assert rows(path, "SELECT attempts, entry FROM tasks, public.ledger") == [(1, 1)]
        finally:
            connection.execute("DROP TABLE public.ledger")
    assert proxy.cuts == 1


def test_calls_that_wait_for_the_server_say_so_once_and_again_when_it_is_back(
    proxy: Proxy, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(DurableEngine(proxy.address)) as patient, ThreadPoolExecutor() as threads:
        proxy.cut("before", "READ ONLY", stays_down=True)
        reads = [threads.submit(patient.get_state, namespace="n", key="k") for _ in range(3)]
        wait_until(lambda: caplog.messages, within=20)
        proxy.is_down = False
        assert [read.result() for read in reads] == [None] * 3
    waiting, back = caplog.messages
    assert "the server cannot be used" in waiting
    assert "the database server is reachable again" in back


def test_a_pool_stops_while_the_server_is_down(proxy: Proxy, engine: DurableEngine) -> None:
    patient = DurableEngine(proxy.address, busy_timeout_ms=HOUR * 1000)
    with pool(patient, lambda *_: None, poll_interval=0.01):
        reaches(engine, spawn(engine))
        proxy.is_down = True
        wait_until(lambda: vars(patient.database)["_pool"].broken_at > 0)


def test_ctrl_c_while_a_connection_is_set_up_closes_it(
    engine: DurableEngine, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = []

    def interrupt(connection: ServerConnection) -> None:
        opened.append(connection)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(ServerConnection, "send", interrupt)
        with pytest.raises(KeyboardInterrupt):
            Server(path).connect()
    assert [each.driver.closed for each in opened] == [True]


@pytest.mark.parametrize("text", [b"take_turns", b"READ ONLY"])
def test_ctrl_c_while_the_server_works_on_a_claim_leaves_the_run_to_others(
    proxy: Proxy, remote: DurableEngine, engine: DurableEngine, path: str, text: bytes
) -> None:
    task_id, interrupted, main = spawn(engine), threading.Event(), threading.get_ident()

    def interrupt(message: bytes) -> None:
        while text in message and not interrupted.is_set():
            signal.pthread_kill(main, signal.SIGINT)
            # Python misses a signal that comes just before it begins to wait.
            interrupted.wait(10)

    proxy.on_message = interrupt
    with pytest.raises(KeyboardInterrupt):
        claim(remote, timeout_secs=HOUR)
    interrupted.set()
    wait_until(
        lambda: rows(path, "SELECT state, claim_token > 0 FROM runs") == [("pending", text == b"take_turns")]
    )
    assert claim(remote).task_id == task_id


@pytest.mark.parametrize("timeout", [3, 60])
def test_the_timeout_of_a_result_does_not_wait_for_the_server(proxy, monkeypatch, timeout):
    def pass_in_an_outage(*_):
        proxy.is_down = True
        proxy.drop_server_ends()

    app = Dura(proxy.address)
    app.use(DurableEngine(proxy.address, busy_timeout_ms=86_400_000))
    monkeypatch.setattr("dura.app.client.wait_for_result.is_done", pass_in_an_outage)
    monkeypatch.setattr("dura.app.client.completion_watcher._IDLE_SECONDS", 0)
    with closing(app.engine):
        with pytest.raises(EventTimeout):
            app.task(name="report")(lambda: None).spawn().result(timeout=timeout)
        proxy.is_down = False
        wait_until(lambda: not app.endings._watcher)


def test_a_spawn_in_a_step_waits_until_the_server_is_back(
    proxy: Proxy, caplog: pytest.LogCaptureFixture
) -> None:
    app, charges = Dura(proxy.address), []
    app.use(DurableEngine(proxy.address, busy_timeout_ms=100))
    mail = app.task(name="mail")(lambda: None)

    def charge() -> None:
        charges.append(1)
        if len(charges) == 1:
            proxy.cut("before", "INSERT INTO tasks", stays_down=True)
        mail.spawn()

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", charge)

    handle = order.spawn()
    with closing(app.engine), app.workers(1):
        wait_until(lambda: "waits for the store" in caplog.text)
        proxy.is_down = False
        handle.result(60)
        assert (charges, len(app.find(name="mail"))) == ([1], 1)
