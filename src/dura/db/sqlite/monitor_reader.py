"""Reads a store's file for the monitor and for dry runs.

All queries are written for the newest format, so an older file is read from a `PrivateCopy`.
"""

import sqlite3
from collections.abc import Callable, Collection, Generator
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from time import monotonic
from typing import Any, Final

from dura.base.clock import Clock
from dura.db.connection import Connection, Row, Values
from dura.db.read_transaction import ReadTransaction
from dura.db.sqlite import pool_liveness
from dura.db.sqlite.read_only_connection import BUSY_TIMEOUT, Reader
from dura.db.sqlite.schema import versions
from dura.db.sqlite.translate_errors import translating_errors
from dura.db.tables import catalog, schema_version
from dura.errors import NotADuraStore
from dura.records import StoreFile
lazy from dura.db.sqlite.schema.upgraded_copy import PrivateCopy, announce

_INSTRUCTIONS_BETWEEN_CHECKS: Final = 2000
"""How many SQLite instructions run between two checks of the time limit."""

_LAST_FORMAT_OF_2: Final = 18

_MAX_PART_OF_TIME: Final = 0.1
"""The fraction of its time that a reader may spend on renewing its private copy."""


class FileReader(Reader):
    """The `StoreReader` of a file of any format.

    Args:
        path: The store's file.
        clock: Returns the time of a read.
        busy_timeout: Seconds to wait for a lock.
        renews_copy: Whether a private copy follows the changes of its file. If not, the file is read once.
        copy: An upgraded copy to read in place of the store.
    """

    def __init__(
        self,
        path: str,
        clock: Clock,
        *,
        busy_timeout: float = BUSY_TIMEOUT,
        renews_copy: bool = True,
        copy: PrivateCopy | None = None,
    ) -> None:
        super().__init__(path, busy_timeout=busy_timeout)
        self._clock = clock
        self._renews_copy = renews_copy
        self.copy = copy
        """The private copy that the last read has used, if the store has an older format."""
        self._copied_revision: object = None
        self._is_behind = False
        """Whether the file has changed since it was copied."""
        self._renew_at = 0.0

    def read_as_monitor[R](self, query: Callable[[ReadTransaction], R]) -> R:
        """Run one of the monitor's queries, which have time limits and tolerate damaged values."""

        def run(connection: sqlite3.Connection, file: StoreFile) -> R:
            connection.row_factory = _row
            if self.copy is None:
                tx = FileReadTransaction(connection, file, self._clock())
            else:
                # By today's time, every lease in an old copy would seem to have expired.
                if not self._is_behind:
                    self.copy.current_at, self.copy.living = self._clock(), {}
                tx = _CopyReadTransaction(connection, file, self.copy)
            with closing(tx):
                return query(tx)

        return self._read_newest(run)

    def read_as_engine[R](self, query: Callable[[Connection], R]) -> R:
        """Run one of the engine's queries in a read transaction."""

        def run(connection: sqlite3.Connection, _: StoreFile) -> R:
            # The monitor tolerates damaged text. A worker would reject it, so a dry run must reject it too.
            tolerant = connection.text_factory
            connection.row_factory, connection.text_factory = None, str
            try:
                return query(connection)
            finally:
                connection.text_factory = tolerant

        return self._read_newest(run)

    def changed(self) -> bool:
        """Whether the next read may give other rows than the last, or will fail."""
        return super().changed() or (self._is_behind and monotonic() >= self._renew_at)

    def close(self) -> None:
        """Close the file and drop its copy. A later read opens the file again."""
        with self._lock:
            self._drop_copy()
            super().close()

    def _read_newest[R](self, query: Callable[[sqlite3.Connection, StoreFile], R]) -> R:
        """Run the query on the file if that has the newest format, and otherwise on the private copy."""

        def unless_older(connection: sqlite3.Connection, file: StoreFile) -> StoreFile | tuple[R]:
            if self._format(connection) < schema_version.VERSION:
                return file
            self._drop_copy()
            return (query(connection, file),)

        with self._lock, translating_errors(self.path):
            if self.copy is not None and not self._renews_copy:
                return query(
                    self.copy.connection,
                    StoreFile(path=self.path, origin="dura", size=0, wal_size=0, reading="copy"),
                )
            found = self.read(unless_older)
            if not isinstance(found, StoreFile):
                return found[0]
            self._is_behind = self.revision != self._copied_revision
            if self.copy is None or (self._is_behind and monotonic() >= self._renew_at):
                self.copy = self._new_copy(found.size + found.wal_size)
            # The query needs no transaction, since nothing changes the copy.
            return query(self.copy.connection, replace(found, reading="copy"))

    def _format(self, connection: sqlite3.Connection) -> int:
        was_newest = self.copy is None and self._version is not None
        if was_newest and schema_version.recorded(connection) == schema_version.VERSION:
            return schema_version.VERSION  # The same connection has checked the tables before.
        if version := versions.store_version(connection, self.path):
            return version
        raise NotADuraStore(
            f"{self.path} is not a dura store: this SQLite file has no tables. Check the path, or start the "
            "application that fills it.",
            path=self.path,
        )

    def _new_copy(self, store_bytes: int) -> PrivateCopy:
        if self.copy is None:
            announce(self.path, store_bytes)
        self._drop_copy()
        began, copy = monotonic(), PrivateCopy(self.path, self._clock())
        try:
            copy.require_room(store_bytes)
            self.read(lambda connection, _: copy.take_file(connection))
            self._copied_revision = self.revision
            if not self._renews_copy:
                super().close()
            copy.upgrade()
        except BaseException:
            copy.close()
            raise
        self._renew_at = began + (monotonic() - began) / _MAX_PART_OF_TIME
        self._is_behind = self._renews_copy and super().changed()
        return copy

    def _drop_copy(self) -> None:
        copy, self.copy, self._is_behind = self.copy, None, False
        if copy is not None:
            copy.close()


class FileReadTransaction(ReadTransaction):
    """An open read transaction on a file of the newest format. `ReadTransaction` describes the methods."""

    def __init__(self, connection: sqlite3.Connection, file: StoreFile, moment: datetime) -> None:
        super().__init__(file, moment)
        self._connection = connection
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
        return pool_liveness.living(self.path, pools)


class _CopyReadTransaction(FileReadTransaction):
    """A read transaction on a private copy, which shows the store as it was when the copy was last current."""

    def __init__(self, connection: sqlite3.Connection, file: StoreFile, copy: PrivateCopy) -> None:
        origin = "1.3.0" if copy.version == 1 else "2.x" if copy.version <= _LAST_FORMAT_OF_2 else "3.x"
        super().__init__(connection, replace(file, origin=origin), copy.current_at)
        self._living = copy.living
        self.records_pools = copy.version >= catalog.ALL["dura_pools"].since
        self.records_series = copy.version >= catalog.ALL["dura_series"].since

    def living(self, pools: Collection[str]) -> dict[str, bool]:
        # A pool that has stopped since then must not count as dead.
        return {pool: self._living.setdefault(pool, lives) for pool, lives in super().living(pools).items()}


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
