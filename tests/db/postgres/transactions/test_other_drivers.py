"""What a server and a pooler do to SQLAlchemy's sessions on asyncpg, async psycopg and psycopg2."""

import asyncio
import threading

import asyncpg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import text

from dura import Dura, DurableEngine, InvalidValue, Limit, StoreBusy, StoreError, TransactionError
from support.postgres.hosted import POOLED, pgbouncer
from support.postgres.proxy import Proxy
from support.processes.sqlalchemy_drivers import engine_on, in_session
from support.stores.stores import own_connection, rows

pytestmark = pytest.mark.server


@pytest.fixture(params=["asyncpg", "psycopg", "psycopg2"])
def driver(request):
    return request.param


@pytest.fixture
def shop(ready_store):
    shop = Dura(ready_store)
    shop.task(name="ship")(lambda word: word)
    yield shop
    shop.engine.close()


def spawn(shop, session):
    return shop.using(session).spawn(shop.tasks["ship"].options(key="k"), "secret")


def test_the_first_use_needs_no_second_session_of_a_pooler(shop, server, path, driver):
    def write(session):
        settings = session.execute(text("SHOW ALL")).all()
        spawn(shop, session)
        assert set(settings) <= set(session.execute(text("SHOW ALL")))
        session.commit()

    shop.path = path.replace("&schema=", f"{POOLED}&schema=")
    with pgbouncer(server, user="dura", sessions=1):
        in_session(engine_on(driver, shop.path), write)
    assert len(rows(path, "SELECT 1 FROM tasks")) == 1


def test_the_first_use_creates_the_store_and_its_commit_notifies_workers(path, driver):
    shop = Dura(path)
    shop.task(name="ship")(lambda word: word)

    def write(session):
        spawn(shop, session)
        with own_connection(path, autocommit=True) as listener:
            listener.execute(f"LISTEN {path.partition('&schema=')[2]}")
            session.commit()
            assert list(listener.notifies(timeout=60, stop_after=1))

    in_session(engine_on(driver, path), write)
    shop.engine.close()


@pytest.mark.parametrize("is_silent", [True, False])
def test_a_session_recovers_from_a_lost_server(shop, server, path, driver, is_silent, monkeypatch):
    from dura.db.shared_transactions.postgres_other_drivers import ForeignConnection

    has_failed, exchange = threading.Event(), ForeignConnection._exchange

    def impatient(self, sql, values):
        if is_silent and "secret" in str(values) and not has_failed.is_set():
            self.answer_seconds = 0.05
        return exchange(self, sql, values)

    def lose(message):
        if b"secret" not in message or has_failed.is_set():
            return None
        has_failed.wait(60 * is_silent)
        return "before"

    def write(session):
        with pytest.raises(StoreBusy, match="no reply from the server" if is_silent else "cannot be used"):
            spawn(shop, session)
        has_failed.set()
        session.rollback()
        assert spawn(shop, session).created

    monkeypatch.setattr(ForeignConnection, "_exchange", impatient)
    with Proxy(server, path) as proxy:
        proxy.on_message = lose
        in_session(engine_on(driver, proxy.address), write)


def test_the_wait_for_a_key_ends_and_keeps_the_transaction(shop, path, driver):
    def write(session):
        with own_connection(path) as rival:
            spawn(shop, rival)
            with pytest.raises(StoreBusy, match="is locked"):
                spawn(shop, session)
        assert session.scalar(text("SHOW lock_timeout")) == "0"

    shop.use(DurableEngine(path, busy_timeout_ms=100))
    in_session(engine_on(driver, path), write)


def test_an_error_quotes_no_arguments(shop, path, driver):
    def write(session):
        session.execute(text(f"ALTER TABLE {path.partition('&schema=')[2]}.tasks ADD CHECK (false)"))
        with pytest.raises(StoreError, match="check constraint") as raised:
            spawn(shop, session)
        assert "secret" not in str(raised.value)
        assert raised.value.__context__ is None

    in_session(engine_on(driver, path), write)


def test_another_database_or_isolation_level_is_refused(shop, path, driver):
    other = "/template1?".join((path.partition("?")[0].rpartition("/")[0], path.partition("?")[2]))
    with pytest.raises(InvalidValue, match="a different database"):
        in_session(engine_on(driver, other), lambda session: spawn(shop, session))
    with pytest.raises(TransactionError, match="This transaction is SERIALIZABLE"):
        in_session(engine_on(driver, path, isolation_level="SERIALIZABLE"), lambda own: spawn(shop, own))


def test_asyncpg_has_the_private_names_that_dura_uses(server):
    given = conninfo_to_dict(server.url)
    host, port = given["host"], int(given.get("port", 5432))
    login = {"user": given["user"], "database": given["dbname"], "password": "unused"}

    async def main():
        driver = await asyncpg.connect(host=host, port=port, **login)
        await driver.close()
        assert driver._addr in ((host, port), f"{host}/.s.PGSQL.{port}")
        assert {name: getattr(driver._params, name) for name in login} == login

    asyncio.run(main())


def test_a_spawn_that_finds_its_connection_lost_renews_the_whole_pool(shop, path, driver):
    def lose_all(session):
        connections = [session.bind.connect() for _ in range(3)]
        pids = [each.scalar(text("SELECT pg_backend_pid()")) for each in connections]
        for each in connections:
            each.close()
        with own_connection(path, autocommit=True) as admin:
            for pid in pids:
                assert admin.execute("SELECT pg_terminate_backend(%s, 600000)", [pid]).fetchone()[0]
        with pytest.raises(StoreError):
            spawn(shop, session)
        session.rollback()
        for _ in pids:
            spawn(shop, session)
            session.commit()
        session.bind.dispose()

    in_session(engine_on(driver, path, poolclass=None), lose_all)
    assert len(rows(path, "SELECT 1 FROM tasks")) == 1


def test_a_spawn_works_without_the_private_names_of_asyncpg(shop, path, monkeypatch):
    monkeypatch.setattr(
        "dura.db.shared_transactions.postgres_other_drivers.ForeignConnection.options",
        lambda self: self._driver._renamed,
    )
    in_session(engine_on("asyncpg", path), lambda session: (spawn(shop, session), session.commit()))
    assert len(rows(path, "SELECT 1 FROM tasks")) == 1


def test_a_session_sees_which_of_its_limited_tasks_have_a_slot(shop, path, driver):
    task = shop.task(name="export", limit=Limit("exports", 1))(lambda: None)

    def write(session):
        writer = shop.using(session)
        assert [writer.info(writer.spawn(task).task_id).state for _ in range(2)] == ["pending", "sleeping"]

    in_session(engine_on(driver, path), write)
