"""The code of an error decides what happens to a task, in whatever language the server speaks."""

from collections.abc import Iterator
from contextlib import closing, suppress

import psycopg
import pytest
from psycopg.errors import InvalidParameterValue

from dura import Context, Dura, Step, StoreError, TaskFailed
from dura.db.postgres.translate_errors import commit_unknown, unreachable
from dura.store.claims.outage_retry import is_outage
from support.postgres.hosted import POOLED, pgbouncer
from support.postgres.server import LocalServer
from support.processes.waiting import wait_until

pytestmark = pytest.mark.server


@pytest.fixture(scope="module")
def german() -> Iterator[LocalServer]:
    """A server that speaks German, if its build and the system allow that."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LANGUAGE", "de")
        with LocalServer(fsync="off") as server:
            patch.undo()
            with psycopg.connect(server.url, autocommit=True) as admin, suppress(InvalidParameterValue):
                admin.execute("ALTER ROLE dura SET lc_messages = 'C.UTF-8'")  # The locale C ignores LANGUAGE.
            yield server


def calls_until_failure(server: LocalServer, address: str, setting: str | None, way: str) -> int:
    """Run a task with one attempt whose transaction always times out."""
    app, calls = Dura(address), []

    def book(tx) -> None:
        calls.append(1)
        with psycopg.connect(server.url, autocommit=True) as other:
            limit = "" if setting is None else f", set_config('{setting}', '50', true)"
            [(process, *_)] = tx.execute(f"SELECT pg_backend_pid(){limit}")
            asking = "SELECT 1 FROM pg_stat_activity WHERE pid = %s"
            wait_until(lambda: not other.execute(asking, [process]).fetchall())
        if way == "statement":
            tx.execute("SELECT 1")

    @app.task(attempts=1)
    def job(ctx: Context) -> None:
        if way == "commit":
            ctx.step(Step("book", attempts=1), in_own_transaction)
        else:
            ctx.transaction(Step("book", attempts=1), book)

    def in_own_transaction() -> None:
        with app.transaction() as tx:
            book(tx)

    with closing(app.engine), app.workers(1), pytest.raises(TaskFailed):
        job.spawn().result(60)
    return len(calls)


@pytest.mark.parametrize("way", ["statement", "outcome", "commit"])
@pytest.mark.parametrize("setting", ["idle_in_transaction_session_timeout", "transaction_timeout"])
def test_a_transaction_that_a_german_server_times_out_uses_up_an_attempt(german, setting, way):
    with psycopg.connect(german.url) as admin:
        if not admin.execute("SELECT 1 FROM pg_settings WHERE name = %s", [setting]).fetchall():
            pytest.skip("that needs PostgreSQL 17")
    assert calls_until_failure(german, german.new_address(), setting, way) == 1


@pytest.mark.parametrize("way", ["statement", "outcome", "commit"])
def test_so_does_one_that_pgbouncer_times_out(way):
    with (
        LocalServer(fsync="off") as server,
        pgbouncer(server, user="dura", sessions=4, more="idle_transaction_timeout = 1"),
    ):
        assert calls_until_failure(server, server.new_address() + POOLED, None, way) <= 1


@pytest.mark.parametrize(("code", "is_overridden"), [("25P03", True), ("25P04", False)])
def test_a_timeout_that_dura_overrides_is_advised_only_for_the_applications_transactions(code, is_overridden):
    message = str(unreachable("shop", "Zeitüberschreitung", code))
    assert "increase that timeout on shop." in message
    assert ("If your code opened the transaction" in message) is is_overridden


@pytest.mark.parametrize("error_of", [unreachable, commit_unknown])
@pytest.mark.parametrize(
    ("code", "words", "is_free"),
    [
        ("25P03", "Zeitüberschreitung", False),
        ("25P04", "Zeitüberschreitung", False),
        ("08P01", "idle transaction timeout", False),
        ("08P01", "server conn crashed?", True),
        ("57P01", "transaction timeout", True),
        ("", 'database "transaction timeout" does not exist', True),
    ],
)
def test_words_do_not_decide_whether_an_error_is_an_outage(engine, error_of, code, words, is_free):
    error: StoreError = error_of(engine.database.path, words, code)
    assert is_outage(engine.database, error, "run", object()) is is_free
