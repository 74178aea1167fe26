"""Refuses a write that fits on the disk once, but not twice.

A write goes to the write-ahead log, and a checkpoint then copies it into the database file. If only the first copy
fits, the log can never be emptied, and even a cleanup fails. So SQLite's `max_page_count` is kept at a value that
leaves room for both. A write beyond it fails early, as on a full disk.
"""

import os
import sqlite3
from typing import Final

from dura.base.system.files.files import usable_bytes
from dura.db.sqlite.connections import ConnectionSlot
from dura.db.sqlite.guards.disk_reserve import SCARCE_BYTES
from dura.errors import raised_by_dura

_MIN_GROWTH_BYTES: Final = 1024 * 1024
"""A write of this size is never refused, since the `Reserve` has room for its checkpoint."""

_MAX_PAGES: Final = 2**30 - 1
"""SQLite's default limit."""

_PRECISION: Final = 32
"""The limit is kept until it is wrong by this part of the free space, which saves statements on a large disk."""


class GrowthLimit:
    """The number of pages to which one store's file may grow. Only the leader of the write queue uses it."""

    def __init__(self, path: str) -> None:
        self._file = os.path.realpath(path)
        self.pages: int | None = None
        """The limit, or None if the next write has to compute it."""
        self._halfway = 0
        """The file's size plus half of the free space, when the limit was last computed."""

    def forget(self) -> None:
        """Let the next write compute the limit anew."""
        self.pages = None

    def apply(self, connection: sqlite3.Connection, slot: ConnectionSlot) -> None:
        """Check the disk, and give the limit to a connection that holds the write lock."""
        self.pages = pages = self._computed(connection)
        if slot.max_pages != pages:
            [(present,)] = connection.execute("PRAGMA max_page_count").fetchall()
            # A lower limit than dura's last, or than the default, is the application's own.
            if present >= (slot.max_pages or _MAX_PAGES):
                connection.execute(f"PRAGMA max_page_count={pages}").fetchall()
            slot.max_pages = pages

    def _computed(self, connection: sqlite3.Connection) -> int:
        try:
            size, free = os.path.getsize(self._file), usable_bytes(os.path.dirname(self._file))
        except raised_by_dura(OSError):
            size, free = 0, None
        if free is None:
            return _MAX_PAGES
        halfway = size + free // 2
        if self.pages and free >= SCARCE_BYTES and abs(halfway - self._halfway) < free // _PRECISION:
            return self.pages
        [(pages,)] = connection.execute("PRAGMA page_count").fetchall()
        [(page_size,)] = connection.execute("PRAGMA page_size").fetchall()
        only_in_log = max(pages * page_size - size, 0)
        growth = max((free - only_in_log) // 2, _MIN_GROWTH_BYTES)
        self._halfway = halfway
        return int(min(pages + growth // page_size, max(_MAX_PAGES, 2 * pages)))
