"""Runs WAL checkpoints, which copy the write-ahead log into the database file so that it can be reused.

Many versions of SQLite lose commits if a writer restarts the log while another connection begins a checkpoint
(https://sqlite.org/wal.html#walresetbug). So dura turns automatic checkpoints off, and has one rule for all
versions: one connection holds the write lock while a second one runs a PASSIVE checkpoint. Two are needed
because a connection cannot checkpoint inside its own transaction.

- The modes FULL, RESTART and TRUNCATE are not safe: if they do not get the write lock, they continue without
  it.
- The checkpoint of the last connection that closes is safe: SQLite holds an exclusive lock on the file.
- Only a transaction that begins after a complete checkpoint restarts the log. The transaction that held the
  lock during the checkpoint would append to it.

The writers run the checkpoints themselves. If a separate thread did, the log would grow meanwhile, which
makes commits slower.
"""

import math
import os
import sqlite3
import struct
import threading
from contextlib import suppress
from time import monotonic, sleep
from typing import Final, Literal

from dura.base.system.files.files import READ_BYTES, read_at
from dura.db.sqlite.connections import MAX_KEPT_LOG_BYTES, Connections, execute_when_free
from dura.db.sqlite.guards.disk_reserve import Reserve
from dura.errors import StoreError, raised_by_dura

_FULL_PAGES: Final = 1000
"""Pages in the log at which a checkpoint is due; SQLite's own default."""

_CONTENDED_PAGES: Final = 8000
_CONTENDED_SECONDS: Final = 1.0
"""For `_CONTENDED_SECONDS` after a wait for another process, the log may grow to `_CONTENDED_PAGES`.

Each checkpoint stops all writers, and one per 1,000 pages costs four busy processes up to a fifth of their
throughput.
"""

_SCARCE_PAGES: Final = 64
"""When the disk is almost full, a checkpoint is due at this many pages, and every write checks the log's
length (see `Reserve`)."""

_SMALL_LOG_BYTES: Final = 5 * 1024 * 1024
"""A log of `_FULL_PAGES` is smaller than this, and its space is needed again at once."""

_CHECK_SECONDS: Final = 0.02
"""Minimum seconds between two checks of the log's length. Checking on every write would slow small writes."""

_BACKGROUND_SECONDS: Final = 2.0
"""Seconds that a background checkpoint waits for the write lock.

This must be shorter than the time for which a fork waits for the checkpoint (`close_before_fork._PATIENCE`).
"""

_UNATTENDED_PAGES: Final = 1500
"""Pages in the log at which a pool runs a checkpoint without a write of its own.

This is above SQLite's default, so that a pool does not lock out an application that runs its own checkpoints.
"""

_MAX_LOCK_WAIT_SECONDS: Final = 0.5
_RETRY_SECONDS: Final = 60.0
"""How long `shorten` waits for the write lock, and how long it then leaves an unchanged log alone if it failed."""

_READERS_PAUSE: Final = 0.02
"""Seconds between two attempts to empty a log that readers still need."""

_HEADER: Final = struct.Struct(">8xI4x8s8x")
"""The log's header, with the page size and the salt (https://sqlite.org/fileformat2.html#walformat)."""
_FRAME_HEADER: Final = struct.Struct(">8x8s8x")
"""Layout of the header before each page in the log, from which only the salt is read."""


def has_reset_bug(version: tuple[int, int, int]) -> bool:
    """Whether this release of SQLite has the WAL-reset bug."""
    return not (version >= (3, 51, 3) or (3, 50, 7) <= version < (3, 51) or (3, 44, 6) <= version < (3, 45))


class WriteAheadLog:
    """Keeps the write-ahead log of one file short, by running checkpoints.

    As in SQLite, a failed checkpoint raises nothing, and the commits stay in the log.
    """

    def __init__(self, connections: Connections, reserve: Reserve) -> None:
        self._connections, self._reserve = connections, reserve
        self._background: threading.Thread | None = None
        self._tried: tuple[int, int] | None = None
        """The log's size and modification time when `shorten` last tried a checkpoint."""
        self._retry_at = math.inf
        self.contended_at = -math.inf
        """When a writer last found the lock taken, on the monotonic clock."""
        self.next_check = 0.0
        """When a writer should call `is_full` again, on the monotonic clock."""

    def is_full(self) -> bool:
        """Whether a checkpoint is due. The log itself is read, so the writes of all processes count."""
        now = monotonic()
        self.next_check = now + _CHECK_SECONDS
        pages = _CONTENDED_PAGES if now - self.contended_at < _CONTENDED_SECONDS else _FULL_PAGES
        if self._reserve.keep():
            pages, self.next_check = _SCARCE_PAGES, now
        return self._has_grown_to(pages)

    def shorten(self) -> None:
        """Checkpoint a log that other programs have filled, and shrink its file if that is oversized.

        A checkpointed log looks full until the next write, so it is left alone until it changes.

        Raises:
            StoreError: The store's file was replaced or deleted, so the log no longer belongs to it.
        """
        try:
            status = os.stat(self._connections.log_path)
        except raised_by_dura(OSError):
            return
        stamp, is_oversized = (status.st_size, status.st_mtime_ns), status.st_size > MAX_KEPT_LOG_BYTES
        is_due = stamp != self._tried or monotonic() >= self._retry_at
        if is_due and (is_oversized or self._has_grown_to(_UNATTENDED_PAGES)):
            for slot in self._connections.all():
                self._connections.check_identity(slot)
            is_done = self.checkpoint(_MAX_LOCK_WAIT_SECONDS, truncate=is_oversized) == "complete"
            self._tried, self._retry_at = stamp, math.inf if is_done else monotonic() + _RETRY_SECONDS

    def checkpoint_under_lock(self) -> None:
        """Checkpoint while the caller leads the write queue and holds the write lock."""
        slot = self._connections.checkpointer
        with suppress(sqlite3.Error), slot.busy:
            _checkpoint(self._connections.open(slot))

    def checkpoint(
        self, timeout: float, *, truncate: bool = False
    ) -> Literal["complete", "partial", "failed"]:
        """Take the write lock and run a checkpoint. It is partial if readers keep it from copying the whole log.

        Args:
            timeout: Seconds to wait for the write lock.
            truncate: Whether to shrink the log's file too, after a complete checkpoint.
        """
        connect = self._connections.temporary_connection
        with suppress(sqlite3.Error, StoreError), connect(mode="rw") as holder, connect(mode="rw") as second:
            execute_when_free(holder, "BEGIN IMMEDIATE", timeout)
            complete = _checkpoint(second)
            holder.execute("ROLLBACK")
            if complete and truncate:
                _restart(holder, timeout)
            return "complete" if complete else "partial"
        return "failed"

    def truncate(self, timeout: float) -> None:
        """Checkpoint and shrink the log's file, if other connections allow that within `timeout` seconds."""
        deadline = monotonic() + timeout
        while self.checkpoint(deadline - monotonic(), truncate=True) == "partial" and monotonic() < deadline:
            sleep(_READERS_PAUSE)

    def give_back_space(self) -> None:
        """Shrink the log's file if a large write has extended it, even one that was rolled back."""
        try:
            size = os.path.getsize(self._connections.log_path)
        except raised_by_dura(OSError):
            return
        if size > _SMALL_LOG_BYTES:
            self.truncate(0)

    def checkpoint_in_background(self) -> None:
        """Run a checkpoint once the application has ended its transaction.

        SQLite does not report the end of a transaction, so a thread waits for the write lock.
        """
        if self._background is None or not self._background.is_alive():
            thread = threading.Thread(
                target=self.checkpoint, args=(_BACKGROUND_SECONDS,), name="dura-wal", daemon=False
            )
            with suppress(RuntimeError):  # No thread can be started. A later write tries again.
                thread.start()
                self._background = thread

    def wait_for_background(self) -> None:
        """Let a background checkpoint end and close its connections."""
        if self._background is not None:
            self._background.join(2 * _BACKGROUND_SECONDS)

    def _has_grown_to(self, pages: int) -> bool:
        opened: list[int] = []
        try:
            # Closing this descriptor is safe, because SQLite holds no locks on the log. `extend` opens and
            # records it in one C call, so that Ctrl-C cannot leak it.
            opened.extend(map(os.open, [self._connections.log_path], [READ_BYTES]))
            return _has_pages(opened[0], pages)
        except raised_by_dura(OSError):
            return False
        finally:
            if opened:
                os.close(opened[0])


def _has_pages(log: int, pages: int) -> bool:
    """Whether the write-ahead log at the descriptor `log` has at least `pages` current frames.

    The file's size does not tell: a restart only changes the salt, and old frames stay until they are
    overwritten.
    """
    header = read_at(log, _HEADER.size, 0)
    if len(header) < _HEADER.size:
        return False
    page_size, salt = _HEADER.unpack(header)
    frame = read_at(log, _FRAME_HEADER.size, _HEADER.size + (pages - 1) * (_FRAME_HEADER.size + page_size))
    return len(frame) == _FRAME_HEADER.size and _FRAME_HEADER.unpack(frame) == (salt,)


def _checkpoint(connection: sqlite3.Connection) -> bool:
    """Run a checkpoint, and return whether it copied the whole log.

    Another connection of the caller must hold the write lock.
    """
    [(busy, pages, copied)] = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
    return not busy and pages == copied


def _restart(connection: sqlite3.Connection, timeout: float) -> None:
    """Truncate a fully checkpointed log to one page, by committing a write that changes no value."""
    connection.execute("PRAGMA journal_size_limit=0")
    execute_when_free(connection, "BEGIN IMMEDIATE", timeout)
    [(version,)] = connection.execute("PRAGMA user_version").fetchall()
    connection.execute(f"PRAGMA user_version={version}")
    connection.execute("COMMIT")
