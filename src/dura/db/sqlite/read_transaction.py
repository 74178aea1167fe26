"""The monitor's read transaction on a file, which may have any version of the schema."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Generator
from contextlib import closing
from datetime import datetime
from typing import Any, Final, TypeVar

from dura.base.clock import Clock
from dura.db import schema_version
from dura.db.connection import Row, Values
from dura.db.sqlite import liveness, versions
from dura.errors import NotADuraStore
from dura.store.queries.read_transaction import ReadStatus, ReadTransaction

R = TypeVar("R")

_INSTRUCTIONS_BETWEEN_CHECKS: Final = 2000
"""How many SQLite instructions run between two checks of the time limit."""


class FileReadTransaction(ReadTransaction):
    """An open read transaction on a file. `ReadTransaction` describes the methods.

    Raises:
        NotADuraStore: The file holds something else, or nothing yet.
        StoreTooNew: A newer dura wrote it.
    """

    def __init__(self, connection: sqlite3.Connection, path: str, moment: datetime) -> None:
        super().__init__(path, moment)
        self._connection = connection
        version = versions.store_version(connection, path)
        if version == 0:
            raise NotADuraStore(
                f"{path} is not a dura store: this SQLite file has no tables. Check the path, or start the application "
                "that fills it.",
                path=path,
            )
        self.origin = "1.3.0" if version == 1 else "dura"
        self.has_counters = version > 1
        self.counts_failures = versions.has_all_counters(connection, version)
        if version < versions.FIRST_WITH_KINDS:
            self.records_steps, self.outcome_kind = False, versions.DERIVED_KIND
        self.records_pools = version >= versions.FIRST_WITH_POOLS
        self.records_series = version >= versions.FIRST_WITH_SERIES
        self.indexes = frozenset(
            row[0] for row in self.rows("SELECT name FROM sqlite_master WHERE type = 'index'")
        )
        if version < schema_version.VERSION:
            versions.show_newest_columns(connection)
        connection.set_progress_handler(self._out_of_time, _INSTRUCTIONS_BETWEEN_CHECKS)

    def close(self) -> None:
        """Remove the time limit from the connection."""
        self._connection.set_progress_handler(None, 0)

    def stream(self, sql: str, values: Values = ()) -> Generator[Row]:
        try:
            with closing(self._connection.execute(sql, values)) as cursor:
                yield from cursor
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
                raise
            self._cut_short()

    def living(self, pools: Collection[str]) -> dict[str, bool]:
        return liveness.living(self.path, pools)


def in_read_transaction(
    query: Callable[[ReadTransaction, ReadStatus], R], path: str, clock: Clock
) -> Callable[[sqlite3.Connection, ReadStatus], R]:
    """Wrap a query so that a `Reader` can run it."""

    def run(connection: sqlite3.Connection, source: ReadStatus) -> R:
        connection.row_factory = _row
        with closing(FileReadTransaction(connection, path, clock())) as tx:
            return query(tx, source)

    return run


def _row(cursor: sqlite3.Cursor, values: tuple[Any, ...]) -> sqlite3.Row:
    """Build a row without bytes or floats. Only a damaged store has those, and they are converted to strings."""
    types = set(map(type, values))
    if bytes in types or float in types:
        values = tuple(map(_text_or_number, values))
    return sqlite3.Row(cursor, values)


def _text_or_number(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return str(value) if isinstance(value, float) else value
