"""Logins that expire, and the role that they assume."""

import pickle
from collections.abc import Iterator
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import psycopg
import pytest

from dura import Dura, DurableEngine, InvalidValue, Monitor, StoreBusy, register_credentials
from dura.db import credentials
from dura.workers.pool_state import PoolState
from dura.workers.processes.supervisor import _shared_engine, partition
from support.postgres.hosted import POOLED, pgbouncer
from support.postgres.server import LocalServer

pytestmark = pytest.mark.server

ROLE = "&options=" + quote(r"-c role=the\ owner")

Admin = psycopg.Connection[Any]


@pytest.fixture(scope="module")
def own_server() -> Iterator[LocalServer]:
    """Its logins have no rights until they assume the role."""
    with LocalServer(fsync="off") as server:
        with psycopg.connect(server.url) as admin:
            admin.execute('CREATE ROLE "the owner"; GRANT ALL ON DATABASE postgres TO "the owner"')
            for login in ("first", "second"):
                admin.execute(f'CREATE ROLE {login} LOGIN NOINHERIT IN ROLE "the owner"')
        yield server


@pytest.fixture
def admin(own_server: LocalServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Admin]:
    monkeypatch.setattr(credentials, "_functions", {})
    with psycopg.connect(own_server.url, autocommit=True) as connection:
        yield connection
        connection.execute("ALTER ROLE first LOGIN")


def address_on(server: LocalServer, user: str = "first") -> str:
    return server.new_address().replace("//dura@", f"//{user}@") + ROLE


def expire_first(admin: Admin) -> None:
    admin.execute("ALTER ROLE first NOLOGIN")
    admin.execute("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'first'")


def idle() -> None:
    pass


@pytest.mark.parametrize("pooled", [False, True])
def test_every_transaction_has_the_role_and_a_pooler_keeps_none(
    own_server: LocalServer, pooled: bool
) -> None:
    app = Dura(address := address_on(own_server) + POOLED * pooled)
    task = app.task(idle)
    with ExitStack() as stack:
        stack.enter_context(pgbouncer(own_server, user="first", sessions=2) if pooled else nullcontext())
        login = address.partition("&schema")[0] + POOLED * pooled
        others = [stack.enter_context(psycopg.connect(login, prepare_threshold=None)) for _ in range(2)]
        for other in others:  # So that the pooler has two sessions.
            other.execute("SELECT 1")
        for other in others:
            other.commit()
        stack.enter_context(closing(app.engine))
        with app.workers(1):
            task.spawn().result(60)
        for _ in range(2):
            with app.transaction() as tx:
                assert tx.execute("SELECT current_user") == [("the owner",)]
        with Monitor(address) as monitor:
            monitor.snapshot()
        others[0].autocommit = True
        writer = app.using(others[0])
        assert writer.info(writer.spawn(task).task_id).state == "pending"
        for other in reversed(others):
            assert other.execute("SELECT current_user").fetchall() == [("first",)]


def test_reset_role_returns_to_the_role_of_the_address(own_server: LocalServer) -> None:
    app = Dura(address_on(own_server))
    with closing(app.engine), app.transaction() as tx:
        tx.execute("RESET ROLE")
        assert tx.execute("SELECT current_user") == [("the owner",)]


def test_workers_and_monitors_reconnect_with_new_credentials(own_server: LocalServer, admin: Admin) -> None:
    app, login = Dura(address_on(own_server)), {"user": "first", "dbname": "ignored"}
    task = app.task(idle)
    register_credentials(app.path, login.copy)
    with closing(app.engine), app.workers(1), Monitor(app.path) as monitor:
        task.spawn().result(60)
        monitor.snapshot()
        login["user"] = "second"
        expire_first(admin)
        task.spawn().result(60)
        monitor.snapshot()


def test_the_processes_of_a_pool_get_the_function(own_server: LocalServer, admin: Admin) -> None:
    register_credentials(address := address_on(own_server, "expired"), partial(dict, user="second"))
    with closing(DurableEngine(address)) as engine:
        options = PoolState(engine=engine, handlers={"idle": print})
        [share] = partition(options, [None], 1, 1.0)
        register_credentials(address, lambda: {"user": "second"})
        with pytest.raises(InvalidValue, match="register_credentials"):
            partition(options, [None], 1, 1.0)
    credentials._functions.clear()
    _shared_engine(pickle.loads(share)).close()


def test_a_failing_function_is_an_outage_and_its_message_is_not_shown(
    own_server: LocalServer, admin: Admin
) -> None:
    failures: list[Exception] = []

    def login() -> dict[str, str]:
        if failures:
            raise failures.pop()
        return {}

    register_credentials(address := address_on(own_server), login)
    failures.append(OSError("hunter2"))
    with pytest.raises(StoreBusy, match="credentials raised OSError") as caught:
        DurableEngine(address)
    assert "hunter2" not in str(caught.value)
    with closing(DurableEngine(address)) as engine:
        failures.append(OSError("hunter2"))
        engine.spawn_task(name="idle", params={})
    assert not failures


def test_only_a_server_takes_a_function(own_server: LocalServer, tmp_path: Path) -> None:
    with pytest.raises(InvalidValue, match="a SQLite file has no credentials"):
        register_credentials(tmp_path / "store.db", dict)
    with pytest.raises(InvalidValue, match="must be callable"):
        register_credentials(own_server.url, {})  # type: ignore[arg-type]
