"""Detects whether a pool's process is alive, through a lock that the system releases when the process ends.

The lock is identified by the "pool number", which is part of the ids of the pool's workers, so anyone who
reads a lease can test the lock. The lock is never on the store's file, because closing any descriptor of that
file would drop this process's SQLite locks.

A process id could not replace the lock, because ids are reused and mean nothing in another container.

- On Linux the lock is on one byte of the store's folder (`folder_locks`). The number, such as `3fa2c1`, is
  the byte's offset.
- On macOS and Windows it is on a file such as `shop.db-pool-m4711-3fa2c1` (`lock_files`). The number includes
  a letter for the operating system, and the process id. A pool on another operating system, such as the host
  of a container, cannot be tested.

A pool whose writes fail reports that with another lock on the folder, which needs no disk space. Linux also
lists the holder of SQLite's write lock. Other systems support neither.
"""

import os
from collections.abc import Collection
from contextlib import suppress
from typing import Final, get_args
from zlib import crc32

from dura.base.system.files import liveness_files
from dura.base.system.files.byte_range_locks import FolderLock, lock_holders, locked_bytes
from dura.db.concurrency.pool_ids import is_pool_number, lock_kind, new_pool_number
from dura.db.sqlite.translate_errors import folder_of
from dura.records.monitor.write_faults import WriteCause

_PROCESSES: Final = 1 << 24
"""An upper bound for process ids on Linux."""

_WRITE_LOCK: Final = 120
"""The byte of the log's index that SQLite locks for a write transaction."""

_FILES_PER_SKIPPED_LISTING: Final = 1000
"""`LeftLocks.find` skips one call for each multiple of this many files, to list large folders less often."""


class PoolLock:
    """A lock that is held until `release`, or until this process ends."""

    def __init__(self, path: str, fault: WriteCause | None = None) -> None:
        """Take a lock in the folder of the store at `path`, if possible.

        With `fault`, the lock tells other processes that this pool's writes fail for that cause.
        """
        self._file = ""
        self._on_folder: FolderLock | None = None
        if liveness_files.KIND and fault is None:
            number = f"{liveness_files.KIND}{os.getpid()}-{new_pool_number()}"
            file = _start_of_files(path) + number
            if taken := liveness_files.hold(file):
                self._file = file
        else:
            number = new_pool_number() if fault is None else f"{_first_byte(path, fault) + os.getpid():x}"
            self._on_folder = FolderLock(folder_of(path), int(number, 16))
            taken = self._on_folder.taken
        self.suffix = f"~{number}" if taken else ""
        """Suffix for the ids of the pool's workers, which lets others test the lock. Empty if there is no lock."""

    def release(self) -> None:
        """Release the lock. It may be called again."""
        if self._on_folder is None:
            liveness_files.release(self._file)
        else:
            self._on_folder.release()


class LeftLocks:
    """The lock files that dead pools have left beside a store."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._pause = 0

    def find(self) -> list[str]:
        """Return the numbers of the dead pools that have left a lock file."""
        if not liveness_files.KIND:
            return []
        if self._pause > 0:
            self._pause -= 1
            return []
        folder, start = os.path.split(_start_of_files(self._path))
        try:
            names = os.listdir(folder)
        except OSError:
            return []
        self._pause = len(names) // _FILES_PER_SKIPPED_LISTING
        # The pools may have spelled the store's name in another case.
        ends = {name[len(start) :] for name in names if name[: len(start)].lower() == start.lower()}
        found = living(self._path, set(filter(is_pool_number, ends)))
        return [number for number, lives in found.items() if not lives]

    def remove(self, numbers: Collection[str]) -> None:
        """Remove the files of these pools, unless another process has done so, or this user may not."""
        for number in numbers:
            with suppress(OSError):
                os.remove(_start_of_files(self._path) + number)


def living(path: str, numbers: Collection[str]) -> dict[str, bool]:
    """Return, for each pool number, whether a process holds its lock. Locks that cannot be tested are omitted."""
    own = [number for number in numbers if lock_kind(number) == liveness_files.KIND]
    if not own:
        return {}
    if liveness_files.KIND:
        start = _start_of_files(path)
        held = {each: liveness_files.is_held(start + each, int(each[1:].partition("-")[0])) for each in own}
        return {number: lives for number, lives in held.items() if lives is not None}
    places = {int(number, 16): number for number in own}
    return {
        places[place]: byte is not None for place, byte in locked_bytes(folder_of(path), places, 1).items()
    }


def reported_faults(path: str) -> dict[WriteCause, int]:
    """Return the causes of failing writes that pools report, each with the process id of one such pool."""
    faults = {_first_byte(path, fault): fault for fault in get_args(WriteCause)}
    found = locked_bytes(folder_of(path), faults, _PROCESSES)
    return {faults[first]: byte - first for first, byte in found.items() if byte is not None and byte > first}


def write_lock_holder(path: str) -> int | None:
    """Return the id of the process that holds SQLite's write lock, or None if there is none or it is unknown."""
    return next(iter(lock_holders(f"{path}-shm", _WRITE_LOCK, "WRITE")), None)


def _first_byte(path: str, fault: WriteCause) -> int:
    """Return the first offset of the byte range in which pools lock a byte to report `fault` for this store.

    The range has one byte per process id, and lies above all pool numbers.
    """
    store = crc32(os.fsencode(os.path.basename(os.path.realpath(path)))) + 1
    causes = get_args(WriteCause)
    return (store * len(causes) + causes.index(fault)) * _PROCESSES


def _start_of_files(path: str) -> str:
    return f"{os.path.realpath(path)}-pool-"
