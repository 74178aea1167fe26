"""Values travel beside a statement's text, many statements in one exchange."""

import math
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from types import FrameType
from typing import Any, Final, TextIO
from urllib.parse import quote

import psycopg
import pytest

from dura import DurableEngine, Monitor, StoreBusy, StoreError
from dura.db.postgres.connect import Server
from dura.db.postgres.connection import ServerConnection
from dura.db.postgres.translate_errors import Conflict, Unreachable
from dura.errors import CommitUnknown, InvalidValue, NotStorable
from dura.records import Want
from support.postgres.pools import pool, reaches, spawn
from support.postgres.server import LocalServer
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = pytest.mark.server

SECRET: Final = "made-up-secret"

ODD_TEXTS: Final = ["", " a ", "NULL", "{a,b}", '"', "\\", '\\"', "'; --", "$1 ? :a %s", "\n\t", "é😀"]


@pytest.fixture
def connection(path: str) -> Iterator[ServerConnection]:
    with closing(Server(path).connect()) as opened:
        yield opened


@pytest.fixture
def mine(server: LocalServer) -> Iterator[psycopg.Connection[Any]]:
    """A connection of the application, with a row that it has not committed."""
    with closing(psycopg.connect(server.url)) as opened:
        opened.execute("CREATE TEMP TABLE notes AS SELECT 'mine' AS note")
        yield opened


def with_settings(path: str, **settings: object) -> str:
    return f"{path}&options={quote(' '.join(f'-c{name}={value}' for name, value in settings.items()))}"


@pytest.fixture
def log(server: LocalServer) -> Iterator[TextIO]:
    """What the server logs from now on."""
    with (server.folder / "log").open(errors="replace") as opened:
        opened.seek(0, os.SEEK_END)
        yield opened


def test_no_value_is_in_the_text_of_a_statement(log: TextIO, path: str, engine: DurableEngine) -> None:
    def job(engine: DurableEngine, task: Any) -> str:
        engine.checkpoint(task_id=task.task_id, step_name=SECRET, fn=lambda: SECRET)
        engine.set_state(namespace=SECRET, key=SECRET, value=SECRET)
        engine.emit_event(event_name=SECRET, payload=SECRET)
        if task.params is None:
            raise OSError(SECRET)
        return SECRET

    logged = with_settings(path, log_statement="all", log_parameter_max_length=0)
    with closing(DurableEngine(logged)) as noisy, pool(noisy, job), Monitor(logged) as monitor:
        task_id = spawn(noisy, params=SECRET, idempotency_key=SECRET)
        assert reaches(engine, task_id) == SECRET
        reaches(engine, spawn(noisy), "failed")
        assert monitor.snapshot(
            Want(task_id=task_id, namespace=SECRET, state_like=SECRET, event=SECRET)
        ).state
    text = log.read()
    assert all(part in text for part in ("INSERT INTO tasks", "take_turns(", "keep_steps($1", "CURSOR FOR"))
    assert SECRET not in text


def test_a_statement_that_waits_and_times_out_shows_no_value(
    log: TextIO, path: str, engine: DurableEngine, mine: psycopg.Connection[Any]
) -> None:
    def shown() -> list[tuple[str]]:
        return rows(path, "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'")

    mine.execute(f"LOCK {Server(path).schema}.tasks IN SHARE MODE")
    with closing(DurableEngine(path, busy_timeout_ms=1)) as hasty, pytest.raises(StoreBusy):
        spawn(hasty, params=SECRET)
    with ThreadPoolExecutor(1) as thread:
        spawned, seen = thread.submit(spawn, engine, params=SECRET), list[tuple[str]]()
        wait_until(lambda: seen.extend(shown()) or seen)  # type: ignore[func-returns-value]
        mine.rollback()
        spawned.result()
    assert "INSERT INTO tasks" in seen[0][0]
    assert "lock timeout" in (text := log.read())
    assert SECRET not in seen[0][0] + text


def test_a_deadlock_logs_no_value(log: TextIO, path: str) -> None:
    def lock(connection: ServerConnection, number: int) -> None:
        sql = "SELECT pg_advisory_xact_lock(?), length(?)"
        with suppress(Conflict):
            connection.execute(sql, (number, SECRET)).fetchall()

    impatient = Server(with_settings(path, deadlock_timeout=10))
    with closing(impatient.connect()) as one, closing(impatient.connect()) as other:
        for number, each in enumerate((one, other)):
            each.execute("BEGIN")
            lock(each, number)
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(lock, (one, other), (1, 0)))
    assert "pg_advisory_xact_lock($1), length($2)" in (text := log.read())
    assert SECRET not in text


def test_values_arrive_as_they_are(connection: ServerConnection) -> None:
    numbers = [sign * 2**bits + off for sign in (1, -1) for bits in (0, 31, 63) for off in (-1, 0)]
    for value in (*ODD_TEXTS, *numbers, None, True, False, 0.1, 1e300, -math.inf):
        assert connection.execute("SELECT ?, ? IS NULL", (value, value)).fetchone() == (value, value is None)
    for values, kind in (([*ODD_TEXTS, None], "text"), ([], "text"), ([-(2**63), None, 2**63 - 1], "bigint")):
        assert connection.execute(f"SELECT CAST(? AS {kind}[])", (values,)).fetchone() == (values,)


@pytest.mark.parametrize("value", ["a\0b", ["a\0b"]])
def test_text_is_never_cut_at_a_nul(connection: ServerConnection, value: object) -> None:
    with pytest.raises(NotStorable, match="NUL"):
        connection.execute("SELECT ?", (value,))


def test_too_many_values_are_refused_and_are_no_outage(connection: ServerConnection) -> None:
    def length(many: int) -> Any:
        return connection.execute(f"SELECT cardinality(ARRAY[{','.join('?' * many)}])", [1] * many).fetchone()

    with pytest.raises(InvalidValue, match="at most 65,535 values"):
        length(65_536)
    assert length(65_535) == (65_535,)


def test_an_exchange_may_be_larger_than_the_buffers_in_both_directions(connection: ServerConnection) -> None:
    text = "x" * 20_000
    results = [connection.execute("SELECT ?, ?", (number, text)) for number in range(500)]
    assert [each.fetchone() for each in results] == [(number, text) for number in range(500)]


def test_an_error_undoes_its_exchange_and_leaves_the_connection_usable(connection: ServerConnection) -> None:
    connection.execute_script("CREATE TEMP TABLE shares (share int)")
    connection.executemany("INSERT INTO shares VALUES (6 / ?)", [(1,), (0,), (2,)])
    with pytest.raises(StoreError, match="division by zero"):
        connection.commit()
    assert connection.is_idle()
    assert connection.execute("SELECT * FROM shares").fetchall() == []


@pytest.mark.parametrize(("size", "read_early"), [(1, False), (5_000_000, False), (1, True)])
def test_a_session_that_was_ended_for_idling_says_so_and_has_written_nothing(
    connection: ServerConnection, size: int, read_early: bool
) -> None:
    connection.execute_script("BEGIN; SET LOCAL idle_in_transaction_session_timeout = 1")
    wait_until(lambda: connection.wait(0))
    if read_early:  # As if it had arrived together with the last result.
        with suppress(psycopg.OperationalError):
            connection.driver.pgconn.consume_input()
            connection.driver.pgconn.is_busy()
    connection.execute("SELECT length(?)", ("x" * size,))
    with pytest.raises(Unreachable, match="idle-in-transaction timeout"):
        connection.commit()


def test_a_session_that_ends_in_the_exchange_with_the_commit_says_why(connection: ServerConnection) -> None:
    connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    with pytest.raises(CommitUnknown, match="administrator command"):
        connection.commit()


def half_an_operation(mine: psycopg.Connection[Any]) -> ServerConnection:
    borrowed = ServerConnection(mine, "store", borrowed=True)
    borrowed.execute_script("SAVEPOINT dura")
    borrowed.execute("INSERT INTO notes VALUES (?)", ("half",))
    return borrowed


def notes_after_undoing(borrowed: ServerConnection) -> list[tuple[str]]:
    borrowed.discard()
    borrowed.execute_script("ROLLBACK TO dura; RELEASE dura")
    return borrowed.driver.execute("SELECT * FROM notes WHERE %s", (True,)).fetchall()


def test_a_borrowed_connection_survives_an_interrupt_at_any_line(
    mine: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.db.postgres.connection.DRAIN_SECONDS", 60)

    def interrupt(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and frame.f_code.co_filename.endswith("connection.py") and next(lines) == last:
            raise KeyboardInterrupt
        return interrupt

    for last in count():
        borrowed, lines, before = half_an_operation(mine), count(), sys.gettrace()
        borrowed.execute("SELECT 1")
        with suppress(KeyboardInterrupt):
            sys.settrace(interrupt)
            borrowed.send()
        sys.settrace(before)
        assert notes_after_undoing(borrowed) == [("mine",)]
        if next(lines) <= last:
            break


@pytest.mark.skipif(not psycopg.capabilities.has_cancel_safe(), reason="needs libpq 17")
def test_a_statement_that_takes_too_long_is_cancelled_on_a_borrowed_connection(
    mine: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.db.postgres.connection.DRAIN_SECONDS", 60)
    borrowed = half_an_operation(mine)
    borrowed.execute("SELECT pg_sleep(3600)")
    with monkeypatch.context() as patch:
        patch.setattr(borrowed, "answer_seconds", 0)
        with pytest.raises(Unreachable, match="no reply from the server"):
            borrowed.send()
    borrowed.close()
    assert notes_after_undoing(borrowed) == [("mine",)]


def test_half_an_operation_cannot_be_committed_after_the_server_has_hung(
    mine: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.db.postgres.connection.DRAIN_SECONDS", 0)
    mine.execute("SET client_connection_check_interval = 10")
    borrowed = half_an_operation(mine)
    borrowed.execute("SELECT pg_sleep(3600)")
    borrowed.answer_seconds = 0
    with pytest.raises(Unreachable, match="no reply from the server"):
        borrowed.send()
    assert mine.broken
    with pytest.raises(psycopg.OperationalError):
        mine.commit()


def test_texts_arrive_in_an_array_whether_or_not_one_of_them_needs_escaping(
    connection: ServerConnection,
) -> None:
    for texts in [[], ['a","b'], ["a", None], *(["a", odd] for odd in ODD_TEXTS)]:
        found = connection.execute("SELECT * FROM unnest(?::text[])", (texts,)).fetchall()
        assert [text for (text,) in found] == texts
