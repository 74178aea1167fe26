"""`tx.execute` gives what psycopg gives, also takes the placeholders of `sqlite3`, and does not wait for a server that hangs."""

import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest

from dura import CommitUnknown, Dura, StoreBusy, TransactionError
from dura.db.shared_transactions import postgres_app_statements
from support.postgres.hosted import POOLED, pgbouncer
from support.postgres.proxy import Proxy
from support.postgres.server import LocalServer
from support.processes.waiting import wait_until
from support.stores.stores import own_connection, rows

pytestmark = pytest.mark.server

DOC = """'{"a": 1}'::jsonb"""
ARRAY = "(ARRAY[1, 2, 3])"


@pytest.fixture(scope="module")
def app(server: LocalServer) -> Iterator[Dura]:
    app = Dura(server.new_address())
    with closing(app.engine):
        yield app


@pytest.fixture(scope="module")
def driver(app: Dura) -> Iterator[psycopg.Connection[Any]]:
    with own_connection(app.path, autocommit=True) as connection:
        yield connection


@pytest.mark.parametrize(
    ("sql", "values"),
    [
        (f"SELECT {DOC} ? 'a', {DOC} ?& ARRAY['b'], 7 % 4, '%s %%', {ARRAY}[:2]", None),
        ("SELECT 12.5::money, '<a/>'::xml, 0.1::real, point(1, 2), B'101', 'pg_class'::regclass", None),
        ("SELECT ';', 0.1::real; -- done", None),
        ("SELECT", None),
        ("EXPLAIN (COSTS off) SELECT 1;", None),
        ("SELECT '%%;'", {"unused": 1}),
        (f"SELECT {DOC} ? 'a' WHERE 1 = %s", [1]),
        (f"SELECT {DOC} ? %s LIMIT %b", ["a", 1]),
        (f"SELECT {DOC} ?| %(keys)s::text[], {DOC} @? '$.a'", {"keys": ["a"]}),
        ("SELECT /* paid? */ $$why?$$, 7 %% 4, '100%%;', %t::int", [1]),
        (f"SELECT {ARRAY}[:n] FROM (SELECT %s::int n) x", [2]),
        (f"SELECT {ARRAY}[:n] FROM (SELECT %(n)s::int n) x", {"n": 2}),
        (f"SELECT {DOC} ? 'a'", {"unused": 1}),
    ],
)
def test_a_statement_gives_what_psycopg_gives(
    app: Dura, driver: psycopg.Connection[Any], sql: str, values: Any
) -> None:
    with app.transaction() as tx:
        assert tx.execute(sql, values or ()) == driver.execute(sql, values).fetchall()


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT @::int, '100%', '%s', 7 % 4", (1, "100%", "%s", 3)),
        ("SELECT a%b, a %s, @ FROM (SELECT 7 a, 4 b, 5 s) x", (3, 2, 1)),
        ("SELECT 'it''s ? :v', @ AS \"? :v\"", ("it's ? :v", 1)),
        ("SELECT -- it's ? :v\r@", (1,)),
        ("SELECT /* it's /* ? */ :v %s */ @", (1,)),
        ("SELECT $$it's ?$$, $é$ $$ :v $é$, @", ("it's ?", " $$ :v ", 1)),
        ("SELECT 2 AS a$b$, @, 3 AS c$b$", (2, 1, 3)),
        (r"SELECT E'it\'s ? :v', '\', @", ("it's ? :v", "\\", 1)),
        ("SELECT E'a'\n'\\' ? :v', @", ("a' ? :v", 1)),
        (f"SELECT {DOC} ? 'a', {DOC} ?| ARRAY['b'] WHERE 1 = @", (True, False)),
        ("""SELECT '{"1": 0}'::jsonb ? @::text""", (True,)),
        (f"SELECT {ARRAY}[:n], {ARRAY}[n:n], {ARRAY}[(n):n], @ FROM (SELECT 2 n) x", ([1, 2], [2], [2], 1)),
        (f"SELECT {ARRAY}[@]", (1,)),
        ("SELECT 5 FETCH FIRST @ ROWS ONLY;", (5,)),
    ],
)
def test_placeholders_of_sqlite3_are_found_only_in_code(app: Dura, sql: str, expected: object) -> None:
    with app.transaction() as tx:
        assert tx.execute(sql.replace("@", "?"), [1]) == [expected]
        assert tx.execute(sql.replace("@", ":v"), {"v": 1}) == [expected]


def test_placeholders_need_no_spaces_and_follow_the_settings_of_the_session(app: Dura) -> None:
    with app.transaction() as tx:
        assert tx.execute("SELECT?||'b'LIMIT?OFFSET?", ["a", 1, 0]) == [("ab",)]
        assert tx.execute("SELECT :a, :b", [1, 2]) == [(1, 2)]
        assert tx.execute(f"SELECT {DOC} @? '$.a', ?", [1]) == [(True, 1)]
        with pytest.raises(psycopg.ProgrammingError, match="missing: b"):
            tx.execute("SELECT :a, :b", {"a": 1})
        tx.execute("SET LOCAL standard_conforming_strings = off")
        assert tx.execute(r"SELECT 'it\'s ?', ?", [1]) == [("it's ?", 1)]


@pytest.mark.parametrize("values", [(), {"unused": 1}])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1; COMMIT",
        "SELECT $$'$$; COMMIT; --'",
        "/* /* */ */ COMMIT",
        "-- now\rCOMMIT",
        "PREPARE TRANSACTION 'mine'",
    ],
)
def test_no_statement_hides_the_end_of_the_transaction(app: Dura, sql: str, values: Any) -> None:
    def emit_and_end() -> None:
        with app.transaction() as tx:
            tx.emit(f"{sql} {values}")
            tx.execute(sql, values)

    with pytest.raises(
        (TransactionError, psycopg.errors.SyntaxError), match=r"must not end|multiple commands"
    ):
        emit_and_end()
    assert rows(app.path, "SELECT 1 FROM events WHERE event_name = ?", f"{sql} {values}") == []


def test_a_definition_may_contain_statements_and_parameters(app: Dura) -> None:
    with app.transaction() as tx:
        tx.execute("CREATE FUNCTION pg_temp.twice(int) RETURNS int BEGIN ATOMIC SELECT 2 * $1; END;")
        tx.execute(
            "DO $$ BEGIN CREATE TEMPORARY TABLE four ON COMMIT DROP AS SELECT pg_temp.twice(2); END $$"
        )
        assert tx.execute("TABLE four") == [(4,)]


def test_ctrl_c_ends_a_slow_statement(app: Dura, driver: psycopg.Connection[Any]) -> None:
    asleep = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"

    def interrupt() -> None:
        wait_until(lambda: driver.execute(asleep).fetchall())
        os.kill(os.getpid(), signal.SIGINT)

    with ThreadPoolExecutor(1) as other:
        other.submit(interrupt)
        with pytest.raises(KeyboardInterrupt), app.transaction() as tx:
            tx.execute("SELECT pg_sleep(100);")
    wait_until(lambda: not driver.execute(asleep).fetchall())


def test_a_statement_may_only_look_like_the_end_of_the_transaction(app: Dura) -> None:
    with app.transaction() as tx:
        assert tx.execute("/* /* */ COMMIT */ SELECT 1") == [(1,)]
        tx.execute("SAVEPOINT mine")
        tx.execute("ROLLBACK WORK TO mine")


# --- a server that says nothing ---------------------------------------------------------------------------------------


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[set[int] | None]:
    """What the server says about its sessions. It is asked without delay."""
    answers, ask = [], postgres_app_statements._Questions.working_sessions

    def noted(*arguments: Any) -> set[int] | None:
        answers.append(answer := ask(*arguments))
        return answer

    monkeypatch.setattr(postgres_app_statements._Questions, "working_sessions", noted)
    monkeypatch.setattr(postgres_app_statements, "_ASK_SECONDS", 0)
    return answers


@pytest.mark.parametrize(("text", "error"), [("SELECT 'lost'", StoreBusy), ("COMMIT", CommitUnknown)])
@pytest.mark.usefixtures("answers")
def test_a_statement_or_commit_that_gets_no_answer_ends_with_an_error(
    server: LocalServer, app: Dura, monkeypatch: pytest.MonkeyPatch, text: str, error: type[Exception]
) -> None:
    over = threading.Event()

    def hang(message: bytes) -> Any:
        if text.encode() not in message:
            return None
        monkeypatch.setattr(postgres_app_statements, "ANSWER_SECONDS", 0)
        over.wait(90)
        return "before"

    def transact() -> None:
        with behind.transaction() as tx:
            proxy.on_message = hang
            tx.execute(text.replace("COMMIT", "SELECT 1"))

    with Proxy(server, app.path) as proxy, ExitStack() as stack:
        behind = Dura(proxy.address)
        stack.enter_context(closing(behind.engine))
        stack.callback(over.set)
        with pytest.raises(error, match="no reply from the server"):
            transact()


@pytest.mark.parametrize("way", ["direct", "pooler", "full pooler"])
def test_a_slow_statement_is_waited_for(
    server: LocalServer,
    app: Dura,
    driver: psycopg.Connection[Any],
    answers: list[set[int] | None],
    monkeypatch: pytest.MonkeyPatch,
    way: str,
) -> None:
    def wait_for_lock() -> object:
        with slow.transaction() as tx:
            return tx.execute("SELECT 'done' FROM pg_advisory_xact_lock(7)")

    with ExitStack() as stack:
        if way == "full pooler":
            monkeypatch.setattr(postgres_app_statements, "_REPLY_SECONDS", 0)
        if way != "direct":
            stack.enter_context(pgbouncer(server, user="dura", sessions=2 if way == "pooler" else 1))
        slow = Dura(app.path + ("" if way == "direct" else POOLED))
        stack.enter_context(closing(slow.engine))
        other = stack.enter_context(ThreadPoolExecutor(1))
        with driver.transaction():
            driver.execute("SELECT pg_advisory_xact_lock(7)")
            result = other.submit(wait_for_lock)
            wait_until(lambda: driver.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall())
            before = len(answers)
            wait_until(lambda: len(answers) > before + 1)
            with monkeypatch.context() as patch:
                patch.setattr(postgres_app_statements, "ANSWER_SECONDS", 0.001)
                wait_until(lambda: len(answers) > before + 4 or result.done())
        assert result.result() == [("done",)]
