"""Reads a store of an older format without changing it, by upgrading a temporary copy."""

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from tempfile import gettempdir
from typing import Any, Final

from dura.base.clock import to_text
from dura.base.log import logger_of
from dura.base.system.files.files import usable_bytes
from dura.base.text.display import size
from dura.db.damaged_values import TABLES
from dura.db.sqlite.read_only_connection import set_up
from dura.db.sqlite.schema import versions
from dura.db.sqlite.schema.upgrade_file import migrate_to_newest
from dura.db.sqlite.translate_errors import translating_errors
from dura.db.tables.catalog import RENAMED
from dura.db.tables.upgrade_rules import Upgrade
from dura.errors import StoreError

_MAX_SILENT_BYTES: Final = 50_000_000

_GROWTH: Final = 1.5
"""How much larger than its original a copy may become during the migrations."""

_PAGES_PER_STEP: Final = 4096
_INSTRUCTIONS_PER_STEP: Final = 100_000
"""Between two steps of the copying or of a migration, Ctrl-C can stop it."""

_CACHE_KIB: Final = 32 * 1024

_CANNOT_WRITE: Final = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_CANTOPEN)


def announce(path: str, store_bytes: int) -> None:
    """Say why the first read of a large file is slow."""
    if store_bytes > _MAX_SILENT_BYTES:
        logger_of("dura").warning(
            "%s has an older format, so it is read from a temporary copy. Please wait while its %s are copied.",
            path,
            size(store_bytes),
        )


class PrivateCopy:
    """A temporary copy of a store, which is filled once, upgraded, and then only read.

    Its file has no name, so no other user can open it, and nothing remains if the process is killed.

    Args:
        path: The path of the original store, for error messages.
        now: The time at which it is copied.
    """

    def __init__(self, path: str, now: datetime) -> None:
        self._path = path
        self.version = 0
        """The format of the original store."""
        self.current_at = now
        """The latest time at which the original is known to have had the same rows."""
        self.living: dict[str, bool] = {}
        """Whether each pool held its lock at that time, by the pool's number."""
        # Tracing libraries patch `sqlite3.connect` to return a proxy, which `backup` rejects as its target.
        self.connection = sqlite3.Connection("", isolation_level=None, check_same_thread=False)

    def require_room(self, store_bytes: int) -> None:
        """Raise `StoreError` if the copy would fill its disk, which may also be the disk of the store."""
        needed, free = int(store_bytes * _GROWTH), usable_bytes(_folder())
        if free is not None and free < needed:
            raise self._no_room(f"it needs {size(needed)}, and {size(free)} are free")

    def take_file(self, source: sqlite3.Connection) -> None:
        """Fill the copy from a SQLite store, as the open read transaction of `source` sees it."""
        (page_size,) = source.execute("PRAGMA page_size").fetchone()
        self.connection.execute(f"PRAGMA page_size={page_size}")
        with self._writing():
            source.backup(self.connection, pages=_PAGES_PER_STEP, progress=lambda *_: None)

    def take_rows(self, version: int, rows_of: Callable[[str], Iterable[Sequence[Any]]]) -> None:
        """Fill the copy from a PostgreSQL store.

        Args:
            version: The schema version of that store.
            rows_of: Returns the rows that a query finds in that store.
        """
        connection = self.connection
        with self._writing():
            connection.execute("BEGIN")
            versions.migrate(connection, 0, until=version)
            for table in (*TABLES, *RENAMED):
                if names := [row[1] for row in connection.execute(f"PRAGMA table_info({table})")]:
                    columns = ["rowid", *names]
                    connection.executemany(
                        f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})",  # noqa: S608
                        rows_of(f"SELECT {', '.join(columns)} FROM {table}"),  # noqa: S608
                    )
            connection.execute("COMMIT")

    def upgrade(self, *, recounts: bool = False) -> None:
        """Migrate the copy to the newest format. `recounts` is for PostgreSQL, which keeps counters elsewhere."""
        connection = self.connection
        with translating_errors(self._path), self._writing():
            # A copy whose migration fails is dropped, so it needs no journal.
            for setting in ("journal_mode=OFF", "secure_delete=OFF", f"cache_size=-{_CACHE_KIB}"):
                connection.execute(f"PRAGMA {setting}")
            # Python handles signals when SQLite calls it. Their exception is dropped, but ends the statement.
            connection.set_progress_handler(lambda: None, _INSTRUCTIONS_PER_STEP)
            connection.execute("BEGIN")
            self.version = versions.store_version(connection, self._path)
            migrate_to_newest(
                connection, to_text(self.current_at), self.version, Upgrade(), recounts=recounts
            )
            connection.execute("COMMIT")
            connection.set_progress_handler(None, 0)
            set_up(connection)

    def close(self) -> None:
        """Drop the copy."""
        self.connection.close()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.OperationalError as error:
            code = getattr(error, "sqlite_errorcode", None)
            if code == sqlite3.SQLITE_INTERRUPT:
                raise KeyboardInterrupt from None
            if code in _CANNOT_WRITE:
                raise self._no_room(str(error)) from error
            raise

    def _no_room(self, reason: str) -> StoreError:
        return StoreError(
            f"{self._path}: this store has an older format, so it is read from a temporary copy, which cannot "
            f"be written in {_folder()} ({reason}). Set TMPDIR to a folder with enough disk space.",
            path=self._path,
        )


def _folder() -> str:
    """Return the folder in which SQLite creates its temporary files."""
    choices = os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"), "/var/tmp"
    return next((each for each in choices if each and os.access(each, os.W_OK)), None) or gettempdir()
