"""Runs dura's calls on a SQLAlchemy `AsyncSession` or `AsyncConnection` without blocking the event loop."""

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from importlib import import_module
from typing import Any, Final
from weakref import WeakValueDictionary

from dura.app.definitions.task_definition import Application
from dura.base.store_address import is_server
from dura.db.backend import lent_connection
from dura.db.shared_transactions.greenlet_wait import off_loop
from dura.db.shared_transactions.unwrap_connection import is_a

_locks: Final[WeakValueDictionary[int, asyncio.Lock]] = WeakValueDictionary()
"""A lock for each session that has a call in progress, by the session's `id()`."""


async def run_in[R](session: Any, call: Callable[[object], R]) -> R:
    """Run `call` inside the session's `run_sync`, with a copy of the context variables, and return its result."""
    if is_a(session, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        session = session()
    # Calls on one session must run one at a time. Under `asyncio.gather`, a call could otherwise release the
    # savepoint of another call, and restore the wrong connection settings.
    async with _locks.setdefault(id(session), asyncio.Lock()):
        result: R = await session.run_sync(lambda inner: copy_context().run(call, inner))
    return result


def open_store(app: Application, connection: object) -> None:
    """Open the application's store on another thread. The caller must be inside SQLAlchemy's `run_sync`.

    The opening thread cannot query through `connection`: that needs the event loop, which may be blocked on a
    lock that the thread holds. So a PostgreSQL store is located through `connection` before the thread
    starts.
    """
    lent = connection
    if is_server(app.path):
        # Loads psycopg, which is slow.
        foreign = off_loop(lambda: import_module("dura.db.shared_transactions.postgres_other_drivers"))
        lent = foreign.find_store(connection, app.path)

    def open_it() -> object:
        lent_connection.set(lent)  # This only changes the thread's copy of the context.
        return app.engine

    off_loop(open_it)
