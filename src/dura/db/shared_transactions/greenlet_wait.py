"""Waiting inside SQLAlchemy's `run_sync`, where ordinary code runs in a greenlet that can yield to the event loop.

Other coroutines run on the same thread meanwhile, so the caller must hold no lock of `threading`.
"""

from collections.abc import Awaitable, Callable
from typing import Any
lazy import asyncio

from dura.db.concurrency.async_thread_pools import on_own_thread
from dura.db.shared_transactions.unwrap_connection import driver_connection, sqlalchemy_connection


def off_loop[R](function: Callable[[], R]) -> R:
    """Call a blocking function on another thread."""
    return wait(on_own_thread(function))


def on_aiosqlite[R](given: object, function: Callable[[Any], R]) -> R:
    """Call `function` with the `sqlite3` connection behind a SQLAlchemy `Session` or `Connection` on aiosqlite."""
    connection = sqlalchemy_connection(given)
    try:
        return wait(call_on_its_thread(driver_connection(connection), function))
    except asyncio.CancelledError:
        # The function keeps running and its result is lost, so discard the connection. SQLAlchemy does the
        # same when one of its own statements is cancelled.
        connection.invalidate()
        raise


async def call_on_its_thread[R](driver: Any, function: Callable[[Any], R]) -> R:
    """Call a function with the `sqlite3` connection inside one of aiosqlite, which has no public way to do so."""
    # aiosqlite logs what it is given, and the `repr` of a `partial` would show values.
    result: R = await driver._execute(lambda: function(driver._conn))  # noqa: SLF001
    return result


def wait[R](awaitable: Awaitable[R]) -> R:
    """Await from ordinary code that runs in a greenlet of SQLAlchemy."""
    from sqlalchemy import util  # SQLAlchemy is optional.

    # SQLAlchemy 2.0 has only `await_only`, which 2.1 marks for deprecation.
    return util.await_(awaitable) if hasattr(util, "await_") else util.await_only(awaitable)
