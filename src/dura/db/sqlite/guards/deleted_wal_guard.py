"""Detects that a connection's write-ahead log, or the log's index, was deleted or replaced.

SQLite keeps writing to the deleted file, which no later program can find. So dura copies the log's commits
into the database file, and refuses further writes. If the file system cannot tell, writes are not refused.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from time import monotonic, sleep
from typing import Final, NamedTuple

from dura.errors import StoreError, raised_by_dura

_SAVE_MILLISECONDS: Final = 2000
"""How long saving a log waits for the transactions of other connections."""


class OpenLog(NamedTuple):
    """The three files that a connection has open, each as its inode and device."""

    path: str
    """The store's path, as the program gave it."""
    real_path: bytes
    """The store's path with symbolic links resolved. SQLite keeps `-wal` and `-shm` beside it."""
    database: tuple[int, int]
    log: tuple[int, int]
    log_index: tuple[int, int]

    def is_gone(self) -> bool:
        """Whether the store's file is still at its path, but its log or the index is not."""
        try:
            return not (
                self._is_beside(self.real_path)
                or _identity(self.path) != self.database
                # The whole folder may have moved behind a symbolic link.
                or self._is_beside(os.fsencode(os.path.realpath(self.path)))
            )
        except raised_by_dura(OSError):
            return False

    def save(self, connection: sqlite3.Connection, has_reader_behind: Callable[[OpenLog], bool]) -> None:
        """Copy the commits of a deleted log into the database file. The connection must have no transaction.

        `wal` requires a second connection to hold the write lock during a checkpoint, but no new connection
        can open a deleted log. So this uses a FULL checkpoint, which takes the lock itself. While a reader
        has an older snapshot, that would copy only some pages and damage the file, so nothing is saved until
        that reader has finished.
        """
        deadline = monotonic() + _SAVE_MILLISECONDS / 1000
        while has_reader_behind(self):
            if monotonic() > deadline:
                return
            sleep(0.01)
        try:
            found = os.stat(self.real_path + b"-wal")
            if found.st_size and found[1:3] != self.log:
                return  # Another program has committed to a new log, which builds on the file as it is.
        except raised_by_dura(OSError):
            pass
        with suppress(sqlite3.Error):  # If this fails, the next refused write tries again.
            [(before,)] = connection.execute("PRAGMA busy_timeout").fetchall()
            try:
                connection.execute(f"PRAGMA busy_timeout={_SAVE_MILLISECONDS}")
                connection.execute("PRAGMA wal_checkpoint(FULL)").fetchall()
            finally:
                connection.execute(f"PRAGMA busy_timeout={before}")

    def refusal(self) -> StoreError:
        """Return the error that refuses writes because the log was deleted or replaced."""
        return StoreError(
            f"{self.path}: the store's -wal or -shm file was deleted or replaced while it was open. Nothing "
            "was written; stop all programs that use the store, run `dura check`, and start them again.",
            path=self.path,
        )

    def _is_beside(self, store: bytes) -> bool:
        return _identity(store + b"-wal") == self.log and _identity(store + b"-shm") == self.log_index


def find_log(path: str, real_path: bytes) -> OpenLog | None:
    """Identify the files of a connection that has just read the store. Return None if `stat` fails on one."""
    try:
        database, log, index = (os.stat(real_path + suffix)[1:3] for suffix in (b"", b"-wal", b"-shm"))
    except raised_by_dura(OSError):
        return None
    return OpenLog(path, real_path, database, log, index)


def _identity(file: str | bytes) -> tuple[int, int] | None:
    try:
        return os.stat(file)[1:3]
    except FileNotFoundError:
        return None
