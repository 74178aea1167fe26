"""Checking, repairing and copying take as long as the store is large, whatever timeouts the server has."""

from contextlib import closing
from typing import Any, Final

import pytest

from dura import Dura, DurableEngine
from dura.db.postgres.connection import Rows, ServerConnection
from dura.db.statement import for_postgres
from dura.db.tables import task_counters
from dura.store.maintenance import integrity_check
from dura.store.maintenance.copy_store import Copy
from dura.store.operators.audit_log import Actor
from support.postgres.server import LocalServer
from support.stores.stores import plain

pytestmark = pytest.mark.server

TIMEOUTS: Final = (
    "SELECT current_setting('statement_timeout'), current_setting('idle_in_transaction_session_timeout')"
)

LIMITED: Final = "&options=-cstatement_timeout%3D41s%20-cidle_in_transaction_session_timeout%3D42s"

LONG: Final = (
    "SELECT count(rowid), count(run_id)",
    "FETCH",
    "EXCEPT",
    "ANALYZE",
    "INSERT INTO runs",
    "FROM tasks GROUP",
)
"""Parts of statements that read or write a whole table, or megabytes."""


def test_statements_about_the_whole_store_have_no_timeout(
    server: LocalServer, path: str, engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: set[tuple[str, ...]] = set()
    execute = ServerConnection.execute

    def noting(connection: ServerConnection, sql: str, values: Any = ()) -> Rows:
        seen.update(
            (part, *execute(connection, TIMEOUTS).fetchone()) for part in LONG if part in for_postgres(sql)
        )
        return execute(connection, sql, values)

    engine.spawn_task(name="job", params=None)
    with plain(path) as connection:
        connection.execute(task_counters.FORGET_TASKS)
    with (
        closing(DurableEngine(path + LIMITED)) as source,
        closing(DurableEngine(server.new_address() + LIMITED)) as target,
        monkeypatch.context() as patch,
    ):
        patch.setattr(ServerConnection, "execute", noting)
        assert [finding.rule for finding in source.check(repair=True)] == [integrity_check.COUNTERS]
        Copy(source.database, target.database).run(Actor())
    assert seen == {(part, "0", "10min") for part in LONG}


def test_the_timeouts_of_the_applications_transaction_stay(path: str, engine: DurableEngine) -> None:
    with plain(path) as connection:
        engine.spawn_task(name="job", params=None)
        connection.execute(task_counters.FORGET_TASKS)
    app = Dura(path + LIMITED)
    with closing(app.engine), app.transaction() as tx:
        before = tx.execute(TIMEOUTS)
        assert app.engine.check(repair=True)
        assert tx.execute(TIMEOUTS) == before
    assert before[0][0] == "41s"
