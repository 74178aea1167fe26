"""An application's own transaction and dura's writes compete for the file's one write lock."""

import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from dura import Dura, DurableEngine, NotADuraStore, StoreBusy, TransactionError
from support.processes.waiting import wait_until
from support.scenarios import own_transactions
from support.scenarios.own_transactions import INSERT, Atomic, counts
from support.stores.stores import lock_out, plain

# Fixtures of the shared tests.
atomic = own_transactions.atomic
shop = own_transactions.shop


def test_a_write_that_would_wait_for_its_own_thread_names_the_remedy(
    shop: Dura, path: Path, atomic: Atomic
) -> None:
    with atomic() as (_connection, execute):
        execute(INSERT)
        with pytest.raises(TransactionError, match=r"app\.using\(connection\)"):
            shop.tasks["ship"].spawn()
    assert counts(path) == [1, 0, 0]


def test_only_the_thread_with_the_lock_is_refused_if_several_wait(shop: Dura, path: Path) -> None:
    with ThreadPoolExecutor() as pool, plain(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        other = pool.submit(lambda _: shop.emit("paid"), connection)
        wait_until(lambda: len(shop.engine.database._queue))
        with pytest.raises(TransactionError):
            shop.tasks["ship"].spawn()
    other.result()
    assert counts(path) == [0, 0, 1]


def test_a_thread_that_only_reads_waits_for_the_lock_of_another(
    shop: Dura, path: Path, atomic: Atomic
) -> None:
    with (
        closing(DurableEngine(path, busy_timeout_ms=150)) as engine,
        closing(sqlite3.connect(path, check_same_thread=False)) as shared,
        atomic() as (_connection, execute),
    ):
        shared.execute("BEGIN IMMEDIATE")
        execute("SAVEPOINT reading")
        execute("SELECT * FROM orders").fetchall()
        with pytest.raises(StoreBusy):
            engine.emit_event(event_name="paid")


def test_a_search_for_the_own_lock_that_fails_has_found_nothing(shop, path, monkeypatch):
    class Connections:
        def __init__(self):
            self.settings = {}

        def all(self, **_):
            raise RuntimeError("another version of Django")

    monkeypatch.setitem(sys.modules, "django.db", SimpleNamespace(connections=Connections()))
    with (
        closing(DurableEngine(path, busy_timeout_ms=150)) as engine,
        lock_out(path),
        pytest.raises(StoreBusy),
    ):
        engine.emit_event(event_name="paid")


def test_a_transaction_that_has_read_an_old_state_is_told_how_to_begin(shop: Dura, path: Path) -> None:
    with plain(path) as connection:
        connection.executescript("BEGIN; SELECT * FROM orders")
        shop.emit("meanwhile")
        with pytest.raises(StoreBusy, match="BEGIN IMMEDIATE"):
            shop.using(connection).emit("paid")


def test_a_database_is_adopted_only_on_request_and_outside_of_transactions(path: Path) -> None:
    with plain(path) as connection:
        connection.executescript(f"CREATE TABLE orders (id TEXT); BEGIN; {INSERT}")
        with pytest.raises(NotADuraStore, match="adopt=True"):
            Dura(path).using(connection)
        with pytest.raises(TransactionError, match="upgrade --adopt"):
            Dura(path, adopt=True).using(connection)
