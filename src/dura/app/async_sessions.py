"""Calls on an `AsyncSession` or `AsyncConnection` of SQLAlchemy, which must not block the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from importlib import import_module
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from dura.address import is_server
from dura.app.declaring.definition import Application
from dura.store.core.async_drivers import off_loop
from dura.store.core.backend import lent_connection
from dura.store.core.frameworks import is_a

R = TypeVar("R")

_locks: Final[WeakValueDictionary[int, asyncio.Lock]] = WeakValueDictionary()
"""By the identities of the sessions that have a call under way."""


async def run_in(session: Any, call: Callable[[object], R]) -> R:
    """Make a call inside the session's `run_sync`, in a copy of the context, after its earlier calls have ended."""
    if is_a(session, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        session = session()
    # Under `gather`, one call would otherwise release the savepoint of another, and restore the wrong settings.
    async with _locks.setdefault(id(session), asyncio.Lock()):
        result: R = await session.run_sync(lambda inner: copy_context().run(call, inner))
    return result


def open_store(app: Application, connection: object) -> None:
    """Inside `run_sync`, open the application's store on another thread.

    That thread holds a lock for which the loop may wait, so it cannot send a query on `connection`. A
    server's store is therefore looked for beforehand.
    """
    lent = connection
    if is_server(app.path):
        foreign = off_loop(lambda: import_module("dura.store.postgres.foreign"))  # It loads psycopg.
        lent = foreign.find_store(connection, app.path)

    def open_it() -> object:
        lent_connection.set(lent)  # The thread has a copy of the context.
        return app.engine

    off_loop(open_it)
