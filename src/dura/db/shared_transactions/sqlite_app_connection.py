"""Reads and writes the store on the application's own connection, so that both share a transaction.

The connection is a `sqlite3` connection, or one that Django or SQLAlchemy wraps.

Such a write bypasses the write queue, because the thread at the head of that queue may be waiting for the
application's transaction to end.
"""

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.db.shared_transactions.unwrap_connection import driver_connection
from dura.db.sqlite.guards.wal_checkpoint import has_reset_bug
from dura.db.sqlite.schema.versions import NEWER_OR_MARKED, refuse_write
from dura.db.sqlite.translate_errors import translating_errors
from dura.db.tables.schema_version import VERSION
from dura.errors import InvalidValue, StoreBusy, raised_by_dura


@contextmanager
def borrow(given: object, path: str) -> Iterator[sqlite3.Connection]:
    """Yield the application's `sqlite3` connection, holding the write lock and inside a savepoint.

    The block behaves like one of the application's own statements: it joins an open transaction, or begins
    one, or is committed at once if the connection is in autocommit mode. If SQLite's automatic
    checkpoints can lose commits, they are turned off on the connection for good; see `wal_checkpoint`.

    Raises:
        InvalidValue: `given` is not a connection to the file at `path`.
        StoreError: The file cannot be written.
    """
    with _checked(given, path) as connection:
        stop_unsafe_checkpoints(connection)
        if not connection.in_transaction and not is_in_autocommit(connection):
            connection.execute("BEGIN")
        connection.execute("SAVEPOINT dura")
        try:
            _lock(connection, path)
            if connection.execute(NEWER_OR_MARKED, (VERSION,)).fetchone():
                refuse_write(connection, path)
            yield connection
        except BaseException:
            if connection.in_transaction:
                connection.execute("ROLLBACK TO dura")
            raise
        finally:
            if connection.in_transaction:
                connection.execute("RELEASE dura")


def read_on[R](given: object, database: Backend, query: Callable[[Connection], R]) -> R:
    """Run a query that sees the application's uncommitted writes, without taking the write lock.

    Raises the same errors as `borrow`.
    """
    with _checked(given, database.path) as connection:
        # Do not read in an application's transaction that has not written yet: once it has read, SQLite may
        # refuse its first write.
        if is_writing(connection) if connection.in_transaction else not database.in_transaction():
            return query(connection)
    return database.read(query)


def stop_unsafe_checkpoints(connection: sqlite3.Connection) -> None:
    """Turn off the automatic checkpoints of the application's connection, if they can lose commits."""
    if has_reset_bug(sqlite3.sqlite_version_info):
        connection.execute("PRAGMA wal_autocheckpoint=0").fetchall()


def is_in_autocommit(connection: sqlite3.Connection) -> bool:
    """Whether Python begins no transactions by itself on the connection."""
    return connection.isolation_level is None or getattr(connection, "autocommit", None) is True


def is_connected_to(connection: sqlite3.Connection, path: str) -> bool:
    """Whether the connection's main database is this file."""
    with _plain_rows(connection):
        _, _, file = connection.execute("PRAGMA database_list").fetchall()[0]
    try:
        return os.path.samefile(file, path)
    except raised_by_dura(OSError):
        return False


def is_writing(connection: sqlite3.Connection) -> bool:
    """Whether the connection's transaction holds the write lock.

    Python lacks `sqlite3_txn_state`, and a trial write would take the lock. So this starts a backup, which
    SQLite refuses for a connection that is writing.
    """
    statuses = []

    def stop(status: int, *_: int) -> None:
        statuses.append(status)
        raise StopIteration

    # Tracing libraries patch `sqlite3.connect` to return a proxy, which `backup` rejects as its target.
    with closing(sqlite3.Connection(":memory:")) as target, suppress(StopIteration):
        connection.backup(target, pages=1, progress=stop)
    return statuses[0] in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


@contextmanager
def _checked(given: object, path: str) -> Iterator[sqlite3.Connection]:
    connection = _unwrap(given)
    with _plain_rows(connection), translating_errors(path):
        if not is_connected_to(connection, path):
            raise InvalidValue(
                f"the connection is to a different database than {path}, so they cannot share a "
                "transaction. Keep the tasks in the application's database: Dura(path, adopt=True)."
            )
        yield connection


def _unwrap(given: Any) -> sqlite3.Connection:
    found = driver_connection(given)
    if not isinstance(found, sqlite3.Connection):
        raise InvalidValue(
            "using() accepts a SQLite connection: a sqlite3 or Django connection, a SQLAlchemy "
            "Connection or Session, or an AsyncConnection or AsyncSession on aiosqlite, not "
            f"{type(found).__module__}.{type(found).__name__}"
        )
    return found


@contextmanager
def _plain_rows(connection: sqlite3.Connection) -> Iterator[None]:
    before = connection.row_factory, connection.text_factory
    try:
        connection.row_factory, connection.text_factory = None, str
        yield
    finally:
        connection.row_factory, connection.text_factory = before


def _lock(connection: sqlite3.Connection, path: str) -> None:
    """Take the write lock before anything is read: SQLite does not let a transaction that has read wait for it."""
    try:
        connection.execute("DELETE FROM state WHERE false")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
            raise
        raise StoreBusy(
            f"{path}: the application's connection did not get the write lock. Nothing was written; roll "
            "back and try again. "
            "A transaction that reads before it writes must start with BEGIN IMMEDIATE (in Django: the option "
            '"transaction_mode": "IMMEDIATE").',
            path=path,
        ) from error
