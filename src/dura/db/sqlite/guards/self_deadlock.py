"""Detects that a thread is waiting for a write lock that it holds itself, on an application's connection.

SQLite does not say who holds the lock. So a thread that has waited for a while searches for connections that
belong to it:

- Django's connections, which belong to one thread each;
- SQLAlchemy connections and sessions in the local variables on its call stack, and its scoped sessions;
- `sqlite3` connections that no other thread may use, in variables on its call stack or in their attributes.

If the search finds nothing or fails, the thread keeps waiting until the busy timeout.
"""

import inspect
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from dura.db.backend import lent_connection
from dura.db.shared_transactions.sqlite_app_connection import is_connected_to, is_writing
from dura.db.shared_transactions.unwrap_connection import is_a


def has_open_transaction(path: str) -> bool:
    """Whether the application has begun a transaction on one of the calling thread's connections to the file.

    An async session counts too, if this thread opens the store for it.
    """
    for lent in _of_sqlalchemy(lent_connection.get()):
        if is_a(lent, "aiosqlite", "Connection") and lent.in_transaction:
            return True
    return _any_transaction(path, lambda _: True)


def holds_write_lock(path: str) -> bool:
    """Whether the calling thread holds the file's write lock on a connection of the application."""
    return _any_transaction(path, is_writing)


def _any_transaction(path: str, matches: Callable[[sqlite3.Connection], bool]) -> bool:
    try:
        return any(
            _in_transaction(each) and is_connected_to(each, path) and matches(each)
            for each in _own_connections()
        )
    except Exception:  # noqa: BLE001 - the search touches the application's objects and private parts of libraries
        return False


def _own_connections() -> Iterator[Any]:
    if (django := getattr(sys.modules.get("django.db"), "connections", None)) and "settings" in vars(django):
        yield from (each.connection for each in django.all(initialized_only=True))
    local, reachable = _variables()
    for value in local:
        yield from _of_sqlalchemy(value)
    for value in reachable:
        if issubclass(type(value), sqlite3.Connection):  # `isinstance` would evaluate a lazy object.
            if _in_transaction(value) and _is_bound_to_this_thread(value):
                yield value
        elif is_a(value, "sqlalchemy.orm", "scoped_session"):
            with suppress(RuntimeError):  # Flask's scoped session raises this outside of a request.
                if value.registry.has():
                    yield from _of_sqlalchemy(value())


def _variables() -> tuple[list[Any], list[Any]]:
    """Return two lists of the values on this thread's call stack, skipping dura's own frames.

    The first has the values of local variables. The second adds global variables, and the attributes of both
    kinds.
    """
    local: list[Any] = []
    shared: list[Any] = []
    frame = inspect.currentframe()
    while frame is not None:
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in ("dura", "threading"):
            local += frame.f_locals.values()
            shared += frame.f_globals.values()
        frame = frame.f_back
    reachable = list({id(value): value for value in local + shared}.values())
    for value in reachable[:]:
        with suppress(AttributeError, TypeError):
            # Skip proxies whose `__dict__` is a property, because reading it would run their code.
            if not isinstance(inspect.getattr_static(value, "__dict__", None), property):
                reachable += object.__getattribute__(value, "__dict__").values()
    return local, reachable


def _of_sqlalchemy(value: Any) -> Iterator[Any]:
    if is_a(value, "sqlalchemy.orm", "Session"):
        # Use a private attribute, because the public `connection()` would open a new connection.
        for connection, *_ in list(getattr(value.get_transaction(), "_connections", {}).values()):
            yield from _of_sqlalchemy(connection)
    elif is_a(value, "sqlalchemy.engine", "Connection") and not (value.closed or value.invalidated):
        yield value.connection.driver_connection


def _in_transaction(value: Any) -> bool:
    try:
        # Unlike a check of the type, `isinstance` also accepts a tracing library's proxy.
        return isinstance(value, sqlite3.Connection) and value.in_transaction
    except sqlite3.ProgrammingError:  # The connection is closed.
        return False


def _is_bound_to_this_thread(connection: sqlite3.Connection) -> bool:
    """Whether only this thread may use the connection.

    `check_same_thread` cannot be read, so this tries the connection from a second thread.
    """
    allowed = []

    def use() -> None:
        with suppress(sqlite3.ProgrammingError):
            connection.cursor()
            allowed.append(threading.get_ident())

    use()
    other = threading.Thread(target=use)
    other.start()
    other.join()
    return allowed == [threading.get_ident()]
