"""Sets disk space aside, so that a store can still be cleaned up when its disk is full."""

import os
from typing import Final

from dura.base.system.files.files import room, set_mode
from dura.errors import raised_by_dura

SCARCE_BYTES: Final = 64 * 1024 * 1024
"""With less free space than this, a disk is almost full."""

_MAX_RESERVE_BYTES: Final = 16 * 1024 * 1024
_PARTS_OF_DISK: Final = 8
"""The reserve takes an eighth of a disk, up to `_MAX_RESERVE_BYTES`. If the log is larger, the reserve matches the
log."""

_WORKING_BYTES: Final = 512 * 1024
"""The space that an open store needs for the log's index and a short log."""

_BLOCK_BYTES: Final = 64 * 1024


class Reserve:
    """A file that sets space aside on an almost full disk, so that a cleanup still works once the disk is full.

    Removing tasks is a write, which needs space in the write-ahead log. The log can only be reused after a
    checkpoint, which needs space in the database file. On a full disk, neither could go first. So writers
    fill a reserve file beside the store, and a cleanup removes that file while it works. Writers also keep
    the log short, so that its checkpoint fits into the freed space. The store works without the reserve file,
    so no method raises an error about it.
    """

    def __init__(self, path: str) -> None:
        self._store = os.path.realpath(path)
        self._folder, self._file = os.path.dirname(self._store), f"{self._store}-dura-reserve"

    def keep(self, *, at_any_cost: bool = False) -> bool:
        """Create the reserve if it is missing and would take more than a quarter of the free space.

        Unless `at_any_cost` is set, at least the reserve's normal size is left free, because a cleanup may be
        using that space. Returns `is_needed()`.
        """
        free, size = self._room()
        if not size or free >= SCARCE_BYTES:
            return False
        usual = min(_MAX_RESERVE_BYTES, size // _PARTS_OF_DISK)
        if (0 if at_any_cost else 2 * usual) <= free < 4 * usual:
            try:
                log = f"{self._store}-wal"
                wanted = max(usual, os.path.getsize(log) if os.path.exists(log) else 0)
                self._fill(min(wanted, free - (_WORKING_BYTES if at_any_cost else usual)))
            except raised_by_dura(OSError):
                pass  # Usually, the reserve exists already.
        return True

    def release(self) -> bool:
        """Remove the reserve. Returns whether there was one."""
        try:
            os.remove(self._file)
        except raised_by_dura(OSError):
            return False
        return True

    def is_needed(self) -> bool:
        """Whether the disk is almost full."""
        free, size = self._room()
        return size > 0 and free < SCARCE_BYTES

    def make_room_to_open(self) -> None:
        """Shrink the reserve if the disk is too full to open a closed store.

        SQLite needs space to create the log's index when it opens the store.
        """
        if self._room()[0] < _BLOCK_BYTES and not os.path.exists(f"{self._store}-shm") and self.release():
            self.keep(at_any_cost=True)

    def _room(self) -> tuple[int, int]:
        try:
            return room(self._folder)
        except raised_by_dura(OSError):
            return 0, 0

    def _fill(self, size: int) -> None:
        if size >= _BLOCK_BYTES:
            with open(self._file, "xb", buffering=0) as file:
                set_mode(file.fileno(), os.stat(self._store).st_mode & 0o777)
                # The bytes are random, because a file system that compresses would use no space for zeros.
                file.writelines(os.urandom(_BLOCK_BYTES) for _ in range(size // _BLOCK_BYTES))
