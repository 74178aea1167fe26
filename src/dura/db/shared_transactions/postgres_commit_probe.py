"""Lets tests find out whether the application's PostgreSQL transaction was committed (see `sandbox_writes`).

A marker is the id of the transaction or savepoint in which a row of a temporary table was written. Any
connection can ask the server for that id's status, even after the application has closed its own connection.
"""

from contextlib import ExitStack
from typing import Any, Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from dura.db.shared_transactions.postgres_other_drivers import ForeignConnection
from dura.db.shared_transactions.sandbox_writes import Fate, Marker
from dura.db.shared_transactions.unwrap_connection import driver_connection, foreign_connection

_CREATE: Final = "CREATE TEMPORARY TABLE IF NOT EXISTS dura_markers () ON COMMIT DROP"

_ADD: Final = """
    INSERT INTO pg_temp.dura_markers DEFAULT VALUES
    RETURNING (pg_current_xact_id()::text::bigint >> 32 << 32) + xmin::text::bigint
"""
"""Inserts a row, and returns the 64-bit id of its (sub)transaction. `xmin` has only the lower 32 bits."""


class ServerMarkers:
    """Creates markers in PostgreSQL transactions. The connections that it opens are closed when `stack` exits."""

    def __init__(self, stack: ExitStack) -> None:
        stack.callback(self.disconnect)
        self._own: dict[str, psycopg.Connection[Any]] = {}

    def add(self, connection: object) -> Marker | None:
        """Return a marker for the connection's current transaction, or None if it is in autocommit mode without one."""
        if (found := foreign_connection(connection)) is not None:
            foreign = ForeignConnection(found, "the application's database")
            if not foreign.in_transaction:
                return None
            foreign.execute(_CREATE)
            return self._watch(foreign.execute(_ADD).fetchone()[0], make_conninfo(**foreign.options()), None)
        driver = driver_connection(connection)
        if driver.autocommit and driver.pgconn.transaction_status == TransactionStatus.IDLE:
            return None
        with psycopg.Cursor(driver, row_factory=tuple_row) as cursor:
            [(marker,)] = cursor.execute(_CREATE, prepare=False).execute(_ADD, prepare=False).fetchall()
        return self._watch(marker, driver.info.dsn, driver.info.password or None)

    def disconnect(self) -> None:
        """Close the connections that markers are queried on. A marker reconnects when it is next queried."""
        while self._own:
            self._own.popitem()[1].close()

    def _watch(self, marker: int, address: str, password: str | None) -> Marker:
        self._connect(address, password)
        return lambda _: _fate(self._connect(address, password), marker)

    def _connect(self, address: str, password: str | None) -> psycopg.Connection[Any]:
        if (own := self._own.get(address)) is None:
            # Prepare no statements, since a pooler may not support them.
            new = psycopg.connect(address, password=password, autocommit=True, prepare_threshold=None)
            if (own := self._own.setdefault(address, new)) is not new:
                new.close()
        return own


def _fate(own: psycopg.Connection[Any], marker: int) -> Fate:
    [row] = own.execute("SELECT pg_xact_status(%s::xid8)", (str(marker),)).fetchall()
    fate: Fate = row[0]
    return fate
