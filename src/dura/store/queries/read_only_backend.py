"""A backend that reads a store with the monitor's readers, and refuses every write.

The shared operations are written for the newest schema. A store of an older version is therefore read once
into a `PrivateCopy`, which goes through the real migrations.
"""

from collections.abc import Callable, Collection
from contextlib import ExitStack, closing
from datetime import datetime, timedelta
from functools import partial
from itertools import chain
from typing import Final, NoReturn, cast

from dura.base.clock import Clock, system_clock
from dura.base.runtime.locks import RLock
from dura.base.store_address import is_server
from dura.db.backend import Backend, ReadOnly
from dura.db.connection import Connection, batches
from dura.db.read_transaction import ReadTransaction, StoreReader
from dura.db.sqlite.monitor_reader import FileReader
from dura.db.sqlite.schema.upgraded_copy import PrivateCopy
from dura.db.sqlite.translate_errors import translating_errors
from dura.db.tables.moved_marker import mark_of
from dura.db.tables.schema_version import VERSION
from dura.db.transaction import Transaction
from dura.db.write_queue import WriteRequest

_BUSY_SECONDS: Final = 30


class WriteRefused(BaseException):
    """Raised on a write to a read-only store. It is not an `Exception`, so that nothing retries or swallows it."""


class ReadOnlyDatabase(Backend):
    """Reads one store of any version, from any thread, one call at a time. The first read opens it."""

    def __init__(self, address: str, clock: Clock) -> None:
        super().__init__(address, clock=self._time, busy_timeout_ms=_BUSY_SECONDS * 1000, synchronous="FULL")
        self._given_clock = clock
        self._server_ahead = timedelta()
        self._lock = RLock()
        self._reader: StoreReader | None = None
        self._connection: Connection | None = None
        """The connection of the read in progress, which nested reads reuse."""

    def read[R](self, query: Callable[[Connection], R]) -> R:
        """Run a query in one read transaction. It may be run again if the file changes meanwhile.

        Raises:
            StoreError: As from `Monitor.snapshot`; or `StoreMoved`, if `dura copy` has taken the tasks elsewhere.
        """
        with self._lock:
            if self._connection is not None:
                return query(self._connection)
            try:
                return self._opened().read_as_engine(partial(self._lending, query))
            finally:
                self._connection = None

    def read_as_monitor[R](self, query: Callable[[ReadTransaction], R]) -> R:
        """Run one of the monitor's queries, which returns all of its rows or raises `StoreError`."""

        def run(tx: ReadTransaction) -> R:
            with tx.completely():
                return query(tx)

        with self._lock:
            return self._opened().read_as_monitor(run)

    def is_outdated(self) -> bool:
        """Whether the store has an older format, so that an upgraded copy is read in its place."""
        with self._lock:
            reader = self._opened()
            return isinstance(reader, FileReader) and reader.copy is not None

    def close(self) -> None:
        """Close the store. The next read opens it again."""
        with self._lock:
            reader, self._reader = self._reader, None
            if reader is not None:
                reader.close()

    def write_on[R](self, connection: object, operation: Callable[[Transaction], R]) -> R:  # noqa: ARG002
        """Refuse the operation, unless it is `ReadOnly`."""
        if not isinstance(operation, ReadOnly):
            self._refuse()
        return self.read(cast("ReadOnly[R]", operation).query)

    def in_transaction(self) -> bool:
        """Return False, since this backend never opens a write transaction."""
        return False

    def living(self, numbers: Collection[str]) -> dict[str, bool]:
        """Whether the lock of each of these pools is held."""
        return self.read_as_monitor(lambda tx: tx.living(numbers))

    def _serve[R](self, request: WriteRequest[R]) -> R:  # noqa: ARG002
        self._refuse()

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise WriteRefused(f"{self.path}: a dry run only reads the store. Nothing was written.")

    transaction = require_open = watcher = pool_lock = check = compact = _refuse

    def _time(self) -> datetime:
        return self._given_clock() + self._server_ahead

    def _lending[R](self, query: Callable[[Connection], R], connection: Connection) -> R:
        self._connection = connection
        return query(connection)

    def _opened(self) -> StoreReader:
        if self._reader is None:
            with ExitStack() as unless_opened, translating_errors(self.path):
                reader = self._open_server(unless_opened) if is_server(self.address) else self._open_file()
                unless_opened.callback(reader.close)
                if (mark := reader.read_as_engine(mark_of)) is not None and mark.stage != "leaving":
                    raise mark.refusal(self.path)
                unless_opened.pop_all()
            self._reader = reader
        return self._reader

    def _open_file(self, copy: PrivateCopy | None = None) -> FileReader:
        return FileReader(self.path, self._time, busy_timeout=_BUSY_SECONDS, renews_copy=False, copy=copy)

    def _open_server(self, unless_opened: ExitStack) -> StoreReader:
        from dura.db.postgres.monitor_reader import ServerReader

        def copy_if_outdated(connection: Connection, version: int, now: datetime) -> PrivateCopy | None:
            if self._given_clock is system_clock:
                self._server_ahead = now - system_clock()
            if version == VERSION:
                return None
            copy = unless_opened.enter_context(closing(PrivateCopy(self.path, self._time())))
            copy.take_rows(version, lambda sql: chain.from_iterable(batches(connection, sql)))
            return copy

        reader = ServerReader(self.address, self._time)
        if (copy := reader.read_any_version(copy_if_outdated)) is None:
            return reader
        copy.upgrade(recounts=True)
        return self._open_file(copy)
