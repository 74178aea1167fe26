"""What dura needs of psycopg and PostgreSQL beyond their documentation. A failure here says which name has changed."""

from collections.abc import Iterator
from contextlib import closing, nullcontext
from selectors import EVENT_READ, EVENT_WRITE

import pytest
from psycopg.waiting import Wait

from dura.db.postgres.connect import Server
from dura.db.postgres.connection import ServerConnection
from dura.db.shared_transactions import postgres_app_statements

pytestmark = pytest.mark.server


@pytest.fixture
def connection(path: str) -> Iterator[ServerConnection]:
    with closing(Server(path).connect()) as connection:
        connection.driver.autocommit = False
        yield connection


def test_psycopg_holds_the_attribute_lock_during_a_statement(connection: ServerConnection) -> None:
    taken = []

    class Noting(nullcontext[None]):
        def __enter__(self) -> None:
            taken.append(self)

    vars(connection.driver)["lock"] = Noting()
    connection.driver.execute("SELECT 1")
    assert taken


def test_psycopg_waits_through_the_method_wait(
    connection: ServerConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    watched, watch = [], postgres_app_statements._Silence.watch
    monkeypatch.setattr(
        postgres_app_statements._Silence, "watch", lambda *given: watched.append(given) or watch(*given)
    )
    for call in (lambda: connection.driver.execute("SELECT 1"), connection.driver.commit):
        postgres_app_statements.bounded(connection, call)
        assert watched
        watched.clear()


def test_psycopgs_generators_yield_the_events_of_selectors() -> None:
    assert (Wait.R, Wait.W) == (EVENT_READ, EVENT_WRITE)


def test_psycopgs_transformer_loads_the_rows_of_a_result(connection: ServerConnection) -> None:
    assert connection.execute("VALUES (1, 'a', true), (2, NULL, false)").fetchall() == [
        (1, "a", 1),
        (2, None, 0),
    ]


def test_the_server_hashes_names_to_the_keys_of_advisory_locks(connection: ServerConnection) -> None:
    found = connection.execute(
        "SELECT pg_typeof(hashtext('a'))::text, pg_typeof(hashtextextended('a', 1))::text, hashtext('a') != hashtext('b'), "
        "hashtextextended('a', 1) NOT IN (hashtextextended('a', 2), hashtextextended('b', 1))"
    )
    assert found.fetchall() == [("integer", "bigint", 1, 1)]
