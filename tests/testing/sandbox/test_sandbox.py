"""A sandbox keeps applications from their real stores, and follows the transactions of their connections."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from dura import Context, Dura, FullTaskInfo, InvalidValue, KeyConflict, Notice, TaskNotFound
from dura.base.store_address import is_server
from dura.testing import Sandbox
from support.scenarios import own_transactions
from support.scenarios.own_transactions import Atomic
from support.stores.stores import Address, own_connection, rows

pytestmark = pytest.mark.server

atomic = own_transactions.atomic


@pytest.fixture
def sandbox() -> Iterator[Sandbox]:
    """With a file as its store, also if the application's connection is to a server."""
    with Sandbox() as sandbox:
        yield sandbox


def test_an_application_that_has_opened_its_store_gets_it_back_afterwards(tmp_path: Path) -> None:
    app = Dura(tmp_path / "real.db")
    job = app.task(name="job")(lambda: "done")
    real, engine, endings = job.spawn(), app.engine, app.endings
    with Sandbox():
        with pytest.raises(TaskNotFound):
            real.result()
        assert job.spawn().result() == "done"
        later = Dura(tmp_path / "later.db")
        with Sandbox():
            assert app.engine.task_counts_by_state() == {}
        assert app.engine.task_counts_by_state() == {"completed": 1}
    assert (app.engine, app.endings) == (engine, endings)
    assert engine.task_counts_by_state() == {"pending": 1}
    assert later.engine.db_path == later.path
    engine.close()
    later.engine.close()


@pytest.mark.parametrize("commits", [True, False])
def test_spawns_and_events_follow_the_transaction_of_another_database(
    sandbox: Sandbox, app: Dura, atomic: Atomic, commits: bool
) -> None:
    @app.task
    def ship(ctx: Context, number: int) -> None:
        ctx.wait_for_event("paid")

    with suppress(ZeroDivisionError), atomic() as (connection, execute):
        writer = app.using(connection)
        kept = writer.spawn(ship.options(key="o1"), 1)
        assert writer.spawn(ship.options(key="o1"), 1).task_id == kept.task_id
        with pytest.raises(KeyConflict):
            writer.spawn(app.task(name="other")(lambda: None).options(key="o1"))
        execute("SAVEPOINT second")
        writer.spawn(ship, 2)
        execute("ROLLBACK TO second")
        writer.emit("paid")
        assert writer.info(kept.task_id).params == {"number": 1}
        assert sandbox.drain() == 0
        if not commits:
            raise ZeroDivisionError
    sandbox.drain()
    assert app.engine.task_counts_by_state() == ({"completed": 1} if commits else {})
    assert ship.options(key="o1").spawn(1).created is not commits


def test_in_autocommit_mode_a_spawn_is_stored_at_once(app: Dura, path: Address) -> None:
    autocommit = {"autocommit": True} if is_server(str(path)) else {"isolation_level": None}
    with closing(own_connection(path, **autocommit)) as connection:
        assert app.using(connection).spawn(app.task(name="job")(lambda: 1)).result() == 1
    with pytest.raises(InvalidValue, match=r"accepts a (SQLite connection|psycopg 3 Connection)"):
        app.using("shop.db").emit("paid")


@pytest.fixture
def session(path: Address) -> Iterator[Any]:
    """As SQLAlchemy recommends for tests: inside a transaction that is rolled back at the end."""
    from sqlalchemy import NullPool, create_engine, orm

    url = str(path).partition("&schema=")[0]
    engine = create_engine(
        url.replace("://", "+psycopg://") if is_server(url) else f"sqlite:///{path}", poolclass=NullPool
    )
    with engine.connect() as connection:
        connection.exec_driver_sql("SELECT 1" if is_server(url) else "BEGIN")
        with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
            yield session


def test_the_commit_of_a_session_counts_inside_a_tests_transaction(
    sandbox: Sandbox, app: Dura, session: Any
) -> None:
    job = app.task(name="job")(lambda number: number)
    app.using(session).spawn(job, 1)
    session.rollback()
    kept = app.using(session).spawn(job, 2)
    assert sandbox.drain() == 0
    session.commit()
    assert (sandbox.drain(), kept.result()) == (1, 2)


def test_the_clock_advances_by_a_duration_in_words(sandbox: Sandbox) -> None:
    before = sandbox.now
    sandbox.advance("15m")
    assert (sandbox.now - before).total_seconds() == 900


def test_the_applications_file_is_not_changed(tmp_path: Path) -> None:
    app = Dura(path := tmp_path / "site.db", adopt=True)
    with Sandbox(), closing(sqlite3.connect(path)) as connection:
        with connection:
            handle = app.using(connection).spawn(app.task(name="job")(lambda: 1))
        assert handle.result() == 1
    assert rows(path, "SELECT name FROM sqlite_master") == []


def test_a_connection_to_the_store_of_the_sandbox_is_joined(sandbox: Sandbox, app: Dura) -> None:
    with closing(own_connection(app.engine.database.address)) as connection:
        handle = app.using(connection).spawn(app.task(name="job")(lambda: 1))
        connection.commit()
    assert handle.result() == 1


def test_hooks_and_notices_work_as_with_workers(app: Dura, done: list[object]) -> None:
    class Reporter:
        def ended(self, ctx: object, info: FullTaskInfo, error: BaseException | None) -> None:
            done.append((info.name, info.state, type(error)))

    @app.task(attempts=1)
    async def broken() -> None:
        raise KeyError

    @app.task
    def tell(notice: Notice) -> None: ...

    app.hook(Reporter())
    app.on_failure(tell)
    # The test has not used the application yet when it drains.
    Dura("other.db").task(name="start")(lambda: broken.spawn().task_id).spawn().result()
    assert done == [("broken", "failed", KeyError), ("tell", "completed", type(None))]
