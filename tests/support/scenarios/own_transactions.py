"""An application with a table of its own, and transactions on it as each library opens them."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any

import pytest

from dura import Dura
from dura.base.store_address import is_server
from support.stores.stores import Address, own_connection, rows

INSERT = "INSERT INTO orders VALUES ('o1')"

Opened = tuple[Any, Callable[[str], Any]]
"""A connection, and what executes a statement on it."""
Atomic = Callable[[], AbstractContextManager[Opened]]


@pytest.fixture
def shop(path: Address, drops_orders: None) -> Iterator[Dura]:
    with closing(own_connection(path)) as connection, connection:
        connection.execute("CREATE TABLE orders (id TEXT)")
    shop = Dura(path, adopt=True)
    shop.task(name="ship")(lambda: "shipped")
    assert shop.engine.upgrade_report or is_server(shop.path)
    yield shop
    assert shop.engine.check() == ()
    shop.engine.close()


@pytest.fixture(params=["driver", "django", "connection", "session", "scoped session"])
def atomic(request: pytest.FixtureRequest, path: Address) -> Atomic:
    """Opens a transaction as each library does."""
    on_server, url = is_server(str(path)), str(path).partition("&schema=")[0]

    def of_psycopg() -> Iterator[Opened]:
        from psycopg.rows import dict_row

        # Without a name, it would get that of the last client of PgBouncer's session.
        with own_connection(path, row_factory=dict_row, application_name="shop") as connection:
            settings = connection.execute("SHOW ALL").fetchall()
            connection.rollback()
            yield connection, connection.execute
            after = connection.execute("SHOW ALL").fetchall()
            assert [each for each in settings if each not in after] == []

    def of_sqlite3() -> Iterator[Opened]:
        with closing(sqlite3.connect(path)) as connection, connection:
            connection.row_factory, connection.text_factory = lambda _, row: {"row": row}, bytes
            yield connection, connection.execute
            assert connection.execute("SELECT 'a'").fetchone() == {"row": (b"a",)}

    def of_django() -> Iterator[Opened]:
        django = pytest.importorskip("django")
        from django.conf import settings
        from django.db import connection, transaction

        if not settings.configured:
            settings.configure(
                DATABASES={
                    "default": {"ENGINE": f"django.db.backends.{'postgresql' if on_server else 'sqlite3'}"}
                },
                LOGGING_CONFIG=None,
            )
            django.setup()
        connection.settings_dict |= (
            {"NAME": "postgres", "OPTIONS": {"conninfo": url}} if on_server else {"NAME": path}
        )
        with closing(connection), transaction.atomic():
            yield connection, lambda sql: connection.cursor().execute(sql)

    def of_sqlalchemy() -> Iterator[Opened]:
        from sqlalchemy import NullPool, create_engine, orm, text

        engine = create_engine(
            url.replace("://", "+psycopg://") if on_server else f"sqlite:///{path}?check_same_thread=false",
            poolclass=NullPool,
        )
        sessions = orm.sessionmaker(engine)
        makers: Any = {
            "connection": engine.connect,
            "session": sessions,
            "scoped session": lambda: orm.scoped_session(sessions),
        }
        with closing(makers[request.param]()) as connection:
            yield connection, lambda sql: connection.execute(text(sql))
            connection.commit()

    libraries = {"driver": of_psycopg if on_server else of_sqlite3, "django": of_django}
    return contextmanager(libraries.get(request.param, of_sqlalchemy))


def counts(path: Address) -> list[int]:
    return [len(rows(path, f"SELECT 1 FROM {table}")) for table in ("orders", "tasks", "events")]
