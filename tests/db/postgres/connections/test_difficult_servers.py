"""A server that hangs, is full, is far away, or has unusual settings."""

import threading
from contextlib import closing

import pytest

from dura import Dura, DurableEngine
from dura.db.postgres.connect import Server
from dura.db.postgres.connection_pool import ConnectionPool
from dura.db.postgres.translate_errors import Unreachable, unreachable
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from support.postgres.pools import HOUR, pool, spawn
from support.postgres.proxy import Proxy
from support.postgres.server import LocalServer
from support.processes.waiting import wait_until
from support.stores.claims import claim

pytestmark = pytest.mark.server


def test_a_pool_stops_while_the_server_hangs(
    server: LocalServer, path: str, engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.db.postgres.database.ANSWER_SECONDS", HOUR)
    hangs, over = threading.Event(), threading.Event()

    def hang(message: bytes) -> None:
        if b"ORDER BY claim_expires_at LIMIT $" in message:  # The look for dead pools.
            hangs.set()
            over.wait(90)

    with Proxy(server, path) as proxy:
        proxy.on_message = hang
        with pool(DurableEngine(proxy.address), lambda *_: None):
            wait_until(hangs.is_set)
        over.set()


def test_the_server_watches_the_machine_of_an_open_transaction(path: str, engine: DurableEngine) -> None:
    app = Dura(path)
    app.use(engine)
    with app.transaction() as tx:
        # On a local socket, their values read as 0.
        changed = {name for (name,) in tx.execute("SELECT name FROM pg_settings WHERE source = 'session'")}
    assert changed >= {"tcp_keepalives_idle", "tcp_user_timeout"}


def test_a_process_keeps_its_connections_when_it_is_refused_another(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Server(path)
    with closing(ConnectionPool(server)) as connections:
        in_use = connections.connection(connections.shares.calls)
        first = in_use.__enter__()

        def refuse(*_: object) -> None:
            in_use.__exit__(None, None, None)
            raise unreachable(path, "too many clients")

        monkeypatch.setattr(server, "connect", refuse)
        with pytest.raises(Unreachable), connections.connection(connections.shares.calls):
            pass
        assert not first.driver.closed


def test_the_monitor_searches_without_standard_conforming_strings(path: str, engine: DurableEngine) -> None:
    for key in ("a\\_'", "a\\b'"):
        engine.set_state(namespace="n", key=key, value=1)
    with Monitor(f"{path}&options=-cstandard_conforming_strings%3Doff") as monitor:
        assert [row.key for row in monitor.snapshot(Want(namespace="n", state_like="\\_'")).state] == [
            "a\\_'"
        ]


def test_more_queues_and_names_cost_the_monitor_no_more_exchanges(
    server: LocalServer, path: str, engine: DurableEngine
) -> None:
    def exchanges(names: str) -> int:
        for name in names:
            spawn(engine, name=name, priority=1)
            engine.complete_run(run_id=claim(engine).run_id, result=None)
            spawn(engine, name=name, queue=name)
        sent: list[bytes] = []
        with Proxy(server, path) as proxy, Monitor(proxy.address) as monitor:
            proxy.on_message = sent.append
            monitor.snapshot(Want(queues=True, queue_history=True, tasks=TaskQuery()))
        return sum(b"fetch_rows" in message for message in sent)

    assert exchanges("a") >= exchanges("bcd")
