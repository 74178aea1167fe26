"""`info` on a connection of the application."""

from contextlib import closing

import psycopg
import pytest

from dura import Dura, TransactionError
from support.postgres.server import LocalServer

pytestmark = pytest.mark.server


def test_info_locks_nothing_and_takes_any_isolation_level(server: LocalServer, path: str) -> None:
    app = Dura(path)
    task = app.task(name="idle")(lambda: None)
    with closing(app.engine), psycopg.connect(server.url) as connection:
        spawned = task.spawn()
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        before = connection.execute("SHOW search_path").fetchall()
        assert app.using(connection).info(spawned.task_id).state == "pending"
        locks = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
        assert connection.execute(locks).rowcount == 0
        assert connection.execute("SHOW search_path").fetchall() == before
        with pytest.raises(TransactionError, match="READ COMMITTED"):
            app.using(connection).spawn(task)
