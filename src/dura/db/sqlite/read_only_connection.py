"""Reads a store without changing it, and without leaving a file beside it.

A reader sees everything that was committed, or says why it cannot. It uses one of three modes:

- **live**, if the write-ahead log has an index (`-shm`), or there is a rollback journal. The file is opened
  with `mode=ro`, and uses the same locks as the writers.
- **still**, if the log is missing or empty, which means that nobody is writing. The file is opened with
  `immutable=1`, since a plain `mode=ro` would create a log and its index. This takes no locks, so the files
  are compared before and after the read, which is repeated if they changed.
- **copy**, if the log has no index that this user may open. The file and its log are copied to a private
  folder.

While a live reader has the store open, SQLite lets no writer remove the log: after the last writer has
closed, `-wal` and `-shm` stay beside the file until the next writer closes.
"""

import os
import shutil
import sqlite3
import weakref
from collections.abc import Callable
from contextlib import suppress
from tempfile import mkdtemp
from typing import Final

from dura.base.runtime.locks import RLock
from dura.base.text.case_folding import search
from dura.db.sqlite.file_changes import StoreFiles, store_files
from dura.db.sqlite.file_names import upgrade_lock_file
from dura.db.sqlite.guards import close_before_fork
from dura.db.sqlite.guards.diagnose_unwritable import FileFaults
from dura.db.sqlite.schema.upgrade_lock import is_being_upgraded
from dura.db.sqlite.translate_errors import translating_errors
from dura.errors import StoreBusy, StoreError, raised_by_dura
from dura.records import StoreFile, WriteFault

BUSY_TIMEOUT: Final = 0.5
"""Seconds that a reader waits for a lock. Readers of a write-ahead log hardly ever wait."""

_TRIES: Final = 4
"""Maximum number of attempts at a read while the files keep changing."""

_COPY_LIMIT: Final = 1 << 30
"""Maximum size of a store, with its log, that is copied: 1 GiB."""


class _ChangedError(Exception):
    """The files changed during a read that held no locks, so its result or error must be discarded."""


class Reader:
    """Reads one store, from any thread, one call at a time. Opens the file when it is first needed."""

    def __init__(self, path: str, *, busy_timeout: float = BUSY_TIMEOUT) -> None:
        self.path = path
        self._busy_timeout = busy_timeout
        self._lock = RLock()
        self._connection: sqlite3.Connection | None = None
        self._reading = ""
        """How the connection reads: `live`, `still` or `copy`."""
        self._files: StoreFiles | None = None
        """The files as they were when they were opened."""
        self._version: int | None = None
        """`data_version` at the last successful read."""
        self._openings = 0
        """How often the file was opened. Each connection counts `data_version` for itself."""
        self._faults = FileFaults()
        self._remove_copy: Callable[[], object] | None = None
        with close_before_fork.opening_and_closing.lock:
            close_before_fork.owners.add(self)

    @property
    def revision(self) -> tuple[int, int | None]:
        """A value that differs between two reads if the file has changed between them."""
        return self._openings, self._version

    def read[R](self, query: Callable[[sqlite3.Connection, StoreFile], R]) -> R:
        """Run `query` in a read transaction and return its result. It may be run again if the files change.

        Raises:
            StoreError: The file cannot be read; the class and the message say why. The next call tries again.
        """
        with self._lock:
            return self._read_unchanged(query)

    def changed(self) -> bool:
        """Whether anything may have been committed since the last read, or the next read will fail.

        A reader without locks relies on the files' modification times. Two writes in quick succession can
        leave the same time, so this returns True until a read has happened a moment after the last write.
        """
        with self._lock:
            try:
                self._give_way_to_upgrade()
                if self._version is None or not self._is_current(store_files(self.path)):
                    return True
                return self._reading == "live" and _data_version(self._connection) != self._version
            except StoreError, sqlite3.Error:
                return True

    def write_faults(self) -> tuple[WriteFault, ...]:
        """Return the faults that keep the file from being written. Call this after `read`."""
        with self._lock:
            return self._faults.detect(store_files(self.path), self.revision)

    def close(self) -> None:
        """Close the file; a later read opens it again."""
        with self._lock, translating_errors(self.path):
            self._close()

    def _read_unchanged[R](self, query: Callable[[sqlite3.Connection, StoreFile], R]) -> R:
        for _ in range(_TRIES):
            try:
                with translating_errors(self.path):
                    return self._read(query)
            except _ChangedError:
                self._close()
            except BaseException:
                self._close()
                raise
        raise StoreBusy(
            f"{self.path}: the file changed during each of {_TRIES} attempts to read it. Try again.",
            path=self.path,
        )

    def _read[R](self, query: Callable[[sqlite3.Connection, StoreFile], R]) -> R:
        self._give_way_to_upgrade()
        files = store_files(self.path)
        if self._connection is None or not self._is_current(files):
            self._close()
            self._reading, self._connection = self._open(files)
            self._files, self._openings = files, self._openings + 1
        source = StoreFile(
            path=self.path,
            origin="dura",
            reading=self._reading,
            size=files.database.size,
            wal_size=files.log_size,
        )
        try:
            result = self._query(self._connection, query, source)
        except Exception:
            if self._reading == "still" and store_files(self.path) != files:
                raise _ChangedError from None
            raise
        if self._reading == "still" and store_files(self.path) != files:
            raise _ChangedError
        return result

    def _give_way_to_upgrade(self) -> None:
        """Close the file if a program wants to upgrade it, and raise `StoreBusy` unless that ends soon."""
        if os.path.exists(upgrade_lock_file(self.path)) and is_being_upgraded(self.path, 0):
            self._close()
            if is_being_upgraded(self.path, self._busy_timeout):
                raise StoreBusy(
                    f"{self.path}: another program is upgrading the store. Try again when it has finished.",
                    path=self.path,
                )

    def _is_current(self, files: StoreFiles) -> bool:
        """Whether the open connection is still valid for `files`, so that it need not be reopened."""
        if self._files is None:
            return False
        if self._reading == "live":
            return self._files.same_as(files)
        return self._files == files and not self._files.fresh

    def _open(self, files: StoreFiles) -> tuple[str, sqlite3.Connection]:
        # SQLite treats a one-byte file as empty, and deletes the log of an empty file, even with `mode=ro`.
        if files.database.size <= 1:
            return "still", self._connect(files.path, "mode=ro&immutable=1")
        if (files.log and files.index) or files.journal:
            try:
                return "live", self._connect(files.path, "mode=ro")
            except sqlite3.OperationalError as error:
                cannot_open = error.sqlite_errorcode & 0xFF in (
                    sqlite3.SQLITE_CANTOPEN,
                    sqlite3.SQLITE_READONLY,
                )
                if not cannot_open or (files.journal and not files.log_size):
                    raise
        if files.log_size:
            return "copy", self._open_copy(files)
        return "still", self._connect(files.path, "mode=ro&immutable=1")

    def _open_copy(self, files: StoreFiles) -> sqlite3.Connection:
        problem = f"{self.path}: its write-ahead log {files.path}-wal cannot be opened in place"
        if files.database.size + files.log_size > _COPY_LIMIT:
            raise StoreError(
                f"{problem}. dura would read a temporary copy instead, but the store exceeds the limit of "
                f"{_COPY_LIMIT:,} bytes for that. Run `dura check` on the store once, as a user who can "
                "write to its folder.",
                path=self.path,
            )
        folder = mkdtemp(prefix="dura-reading-")
        try:
            copy = os.path.join(folder, "store.db")
            try:
                shutil.copyfile(files.path, copy)
                shutil.copyfile(f"{files.path}-wal", f"{copy}-wal")
            except raised_by_dura(OSError) as error:
                if store_files(self.path) != files:
                    raise _ChangedError from None  # The last writer removes the log as it closes.
                raise StoreError(
                    f"{problem}, and the store cannot be copied to {folder} ({error.strerror}). Check that "
                    "this user has permission to read the store and its log, and that the folder for "
                    "temporary files (TMPDIR) has enough free disk space.",
                    path=self.path,
                ) from error
            if store_files(self.path) != files:
                raise _ChangedError
            # The copy is deleted below, but stays readable through the open connection. So nothing is left
            # behind when this process ends.
            return self._connect(copy, "mode=ro")
        finally:
            shutil.rmtree(folder, ignore_errors=True)
            if os.path.exists(folder):  # Windows cannot remove an open file.
                self._remove_copy = weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)

    def _connect(self, path: str, options: str) -> sqlite3.Connection:
        connection = close_before_fork.connect(path, options, timeout=self._busy_timeout)
        try:
            set_up(connection)
            # This makes SQLite open the file and its log now, while `_open` can still fall back to another
            # mode.
            connection.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchone()
        except BaseException:
            connection.close()
            raise
        return connection

    def _query[R](
        self,
        connection: sqlite3.Connection,
        query: Callable[[sqlite3.Connection, StoreFile], R],
        source: StoreFile,
    ) -> R:
        connection.execute("BEGIN")
        try:
            version = _data_version(connection)
            result = query(connection, source)
        finally:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        self._version = version
        return result

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        self._files = self._version = None
        if connection is not None:
            connection.close()
        if self._remove_copy is not None:
            self._remove_copy()

    # --- forks --------------------------------------------------------------------------------------------------------

    def before_fork(self, patience: float, resumptions: list[Callable[[], None]]) -> bool:
        """Wait for the running read, close the file, and let nobody read until the fork is over."""

        def resume() -> None:
            with suppress(RuntimeError):  # The lock is not held if the wait timed out or was interrupted.
                self._lock.release()

        resumptions.append(resume)
        if not self._lock.acquire(timeout=patience):
            return False
        with suppress(sqlite3.Error):
            self._close()
        return True

    def after_fork_in_child(self) -> None:
        """Start without a connection in a forked child, since an open connection belongs to the parent."""
        self._lock = RLock()
        self._connection = self._files = self._version = None


def set_up(connection: sqlite3.Connection) -> None:
    """Prepare a connection for the monitor's queries."""
    connection.text_factory = _text
    connection.row_factory = sqlite3.Row
    connection.create_function("regexp", 2, search, deterministic=True)
    connection.execute("PRAGMA temp_store=MEMORY")


def _data_version(connection: sqlite3.Connection | None) -> int | None:
    return None if connection is None else int(connection.execute("PRAGMA data_version").fetchone()[0])


def _text(raw: bytes) -> str:
    """Decode text; bytes that are not UTF-8 are shown as escapes."""
    return raw.decode("utf-8", "backslashreplace")
