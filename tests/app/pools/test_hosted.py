"""With `--hosted`, the tests of this folder get what a provider gives its customers."""

from contextlib import closing

import pytest

from dura import Dura
from support.stores.stores import Address, own_connection

pytestmark = [pytest.mark.hosted, pytest.mark.server]


def assert_restricted(app: Dura) -> None:
    with app.transaction() as tx:
        assert tx.execute(
            "SELECT rolsuper OR rolcreaterole OR rolcreatedb, rolconnlimit, current_setting('statement_timeout'), "
            "current_setting('idle_in_transaction_session_timeout'), current_setting('idle_session_timeout') "
            "FROM pg_roles WHERE rolname = session_user"
        ) == [(False, 25, "5s", "10s", "1min")]


def test_a_sandbox_has_no_superuser_but_timeouts_and_a_pooler(app: Dura) -> None:
    assert_restricted(app)
    assert app.engine.database.pool_lock().suffix == ""
    assert app.engine.database.read(lambda connection: connection.prepared) is None


def test_many_clients_share_few_sessions_between_their_transactions(path: Address) -> None:
    clients = [own_connection(path, autocommit=True) for _ in range(30)]
    sessions = {client.execute("SELECT pg_backend_pid()").fetchone() for client in clients}
    for client in clients:
        client.close()
    assert len(sessions) <= 5


@pytest.mark.session
def test_a_test_about_sessions_gets_past_only_the_pooler(path: Address) -> None:
    app = Dura(path)
    with closing(app.engine), closing(own_connection(path)) as client:
        assert_restricted(app)
        assert client.execute("SELECT pg_backend_pid()").fetchone() == (client.info.backend_pid,)
