"""The lock through which programs take turns at upgrading a file, and which tells others to wait.

The store's own lock cannot do that: a program that finds it taken cannot tell an upgrade, which is worth
waiting for, from a stuck transaction. So the upgrade lock is SQLite's lock on an empty file beside the store,
which works on every system, and ends with its process. The lock only orders programs. The store's own lock
protects the data, so a program that cannot create the file goes on without it.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from dura.base.system.files.files import copy_permissions, file_uri
from dura.db.sqlite.file_names import upgrade_lock_file
from dura.db.tables.upgrade_rules import Upgrade
from dura.errors import raised_by_dura


@contextmanager
def upgrade_lock(path: str, upgrade: Upgrade) -> Iterator[bool]:
    """Hold a store's upgrade lock during the block, after waiting for as long as another program has it.

    Yields False if this user cannot take the lock.
    """
    lock = _Lock(path)
    try:
        upgrade.wait_for_turn(path, lock.take)
        yield lock.is_held
    finally:
        lock.release()


def is_being_upgraded(path: str, timeout: float) -> bool:
    """Whether a program still holds the store's upgrade lock after `timeout` seconds. This changes no file."""
    try:
        with closing(_connect(upgrade_lock_file(path), "ro", timeout)) as connection:
            connection.execute("PRAGMA schema_version")
    except sqlite3.Error as error:
        return _is_busy(error)
    return False


class _Lock:
    def __init__(self, path: str) -> None:
        self._path, self._file = path, upgrade_lock_file(path)
        self._connection: sqlite3.Connection | None = None
        self.is_held = False

    def take(self) -> bool:
        """Try once to take the lock. Return False if the caller should wait and try again."""
        self.release()
        try:
            with suppress(FileExistsError):
                os.close(os.open(self._file, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
                copy_permissions(self._file, os.stat(self._path))
            before = os.stat(self._file)
            self._connection = _connect(self._file, "rw", 0)
            self._connection.execute("PRAGMA journal_mode=MEMORY")
            self._connection.execute("BEGIN EXCLUSIVE")
            # The last holder removes the file, and the lock on a removed file keeps nobody out.
            self.is_held = os.path.samestat(before, os.stat(self._file))
        except FileNotFoundError:
            return not os.path.exists(self._path)
        except raised_by_dura(OSError):
            return True
        except sqlite3.Error as error:
            return not _is_busy(error) and os.path.exists(self._file)
        return self.is_held

    def release(self) -> None:
        """Release the lock, and remove its file if this program held it."""
        must_remove = self.is_held and not self._remove()
        if self._connection is not None:
            self._connection.close()
        if must_remove:
            self._remove()  # Windows removes only a file that nobody has open.
        self._connection, self.is_held = None, False

    def _remove(self) -> bool:
        try:
            os.remove(self._file)
        except raised_by_dura(OSError):
            return False
        return True


def _connect(file: str, mode: str, timeout: float) -> sqlite3.Connection:
    # Tracing libraries patch `sqlite3.connect`, and would record every attempt.
    uri = f"{file_uri(file)}?mode={mode}"
    return sqlite3.Connection(uri, timeout=timeout, isolation_level=None, uri=True)


def _is_busy(error: sqlite3.Error) -> bool:
    return error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
