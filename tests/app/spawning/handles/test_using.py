"""Spawning on the application's own connection: of the driver, Django and SQLAlchemy."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dura import (
    Dura,
    InvalidValue,
    KeyConflict,
    run_workers,
)
from dura.base.store_address import is_server
from support.processes.waiting import wait_until
from support.scenarios import own_transactions
from support.scenarios.own_transactions import INSERT, Atomic, counts
from support.stores.stores import Address, own_connection, rows

pytestmark = pytest.mark.server

atomic = own_transactions.atomic
shop = own_transactions.shop


@pytest.mark.parametrize("commits", [True, False])
def test_the_application_decides_whether_all_is_kept(
    shop: Dura, path: Address, atomic: Atomic, commits: bool
) -> None:
    with suppress(ZeroDivisionError), atomic() as (connection, execute):
        keyed = shop.tasks["ship"].options(key="o1")
        assert shop.using(connection).spawn(keyed).created
        execute(INSERT)
        assert not shop.using(connection).spawn(keyed).created
        shop.using(connection).emit("paid")
        assert counts(path) == [0, 0, 0]
        if not commits:
            raise ZeroDivisionError
    assert counts(path) == [int(commits)] * 3


@pytest.mark.parametrize("commits", [True, False])
def test_a_message_is_sent_by_the_commit(shop: Dura, path: Address, atomic: Atomic, commits: bool) -> None:
    handle = shop.tasks["ship"].spawn()
    with suppress(ZeroDivisionError), atomic() as (connection, _):
        assert [shop.using(connection).send(handle, "paid", key="o1") for _ in range(2)] == [True, False]
        if not commits:
            raise ZeroDivisionError
    assert handle.send("paid", key="o1") != commits
    assert len(rows(path, "SELECT 1 FROM dura_messages")) == 1


def test_an_idle_worker_notices_the_commit_without_polling(shop: Dura, atomic: Atomic) -> None:
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(
            run_workers,
            shop.engine,
            handlers=shop.handlers(),
            worker_count=1,
            stop_event=stop,
            poll_interval=3600,
            handle_signals=False,
        )
        try:
            wait_until(lambda: any(shop.engine.database.work_signals))
            with atomic() as (connection, _):
                handle = shop.using(connection).spawn(shop.tasks["ship"])
            assert handle.result(60) == "shipped"
        finally:
            stop.set()


def test_in_autocommit_mode_each_call_is_a_transaction(shop: Dura, path: Address) -> None:
    other = shop.task(name="other")(lambda: None)
    autocommit = {"autocommit": True} if is_server(shop.path) else {"isolation_level": None}
    with closing(own_connection(path, **autocommit)) as connection:
        shop.using(connection).spawn(shop.tasks["ship"].options(key="k"))
        with pytest.raises(KeyConflict):
            shop.using(connection).spawn(other.options(key="k"))
        shop.using(connection).emit("paid")
    assert counts(path) == [0, 1, 1]


def test_only_a_connection_to_the_store_is_accepted(shop: Dura) -> None:
    elsewhere = shop.path.replace("/postgres?", "/template1?") if is_server(shop.path) else ":memory:"
    with (
        closing(own_connection(elsewhere)) as other,
        pytest.raises(InvalidValue, match="a different database"),
    ):
        shop.using(other).emit("paid")
    with pytest.raises(InvalidValue, match=r"accepts a (SQLite connection|psycopg 3 Connection)"):
        shop.using("shop.db").emit("paid")
