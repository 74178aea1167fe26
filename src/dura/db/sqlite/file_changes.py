"""Tells from their sizes and times whether a store's files have changed.

Two equal `StoreFiles` mean that nothing was written in between. No file is opened for this, because closing
one would drop all locks that this process has on it, including those of an engine.
"""

import os
import time
from dataclasses import field
from typing import Final, NamedTuple

from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.system.files.files import HAS_LAZY_TIMES
from dura.db.sqlite.file_names import require_file, status
from dura.errors import StoreNotFound

_CLOCK_TICK: Final = 50_000_000
"""Nanoseconds within which two writes may get the same time."""

_SECOND: Final = 1_000_000_000
_COARSE_TICK: Final = 2 * _SECOND + _CLOCK_TICK
"""`_CLOCK_TICK` for file systems with coarse times: HFS+ has a resolution of one second, and FAT of two."""


class FileStamp(NamedTuple):
    """What identifies a file, and what changes when it is written."""

    device: int
    inode: int
    size: int
    modified: int
    """The time of the last modification, in nanoseconds since 1970."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreFiles:
    """A store's files at one moment."""

    path: str
    """The database, with symbolic links resolved: the other files are beside it."""
    database: FileStamp
    log: FileStamp | None
    """The write-ahead log, `-wal`."""
    index: FileStamp | None = field(compare=False)
    """The log's index, `-shm`. Readers write to that too, so it is not compared."""
    journal: FileStamp | None
    """The rollback journal, which only files without a log have."""
    fresh: bool = field(compare=False)
    """Whether a further write might leave the modification times unchanged.

    That is so if the last write was very recent or, on Windows, if a writer may have the files open.
    """

    @property
    def log_size(self) -> int:
        """Size of the log in bytes; 0 if there is none."""
        return self.log.size if self.log else 0

    def same_as(self, other: StoreFiles) -> bool:
        """Whether these are the same files, whatever was written to them."""
        return _identity(self) == _identity(other)


def _identity(files: StoreFiles) -> list[tuple[int, ...] | None]:
    return [each and each[:2] for each in (files.database, files.log, files.index)]


def store_files(path: str) -> StoreFiles:
    """Find a store's files.

    Raises:
        StoreNotFound: There is no file at the path.
        NotADuraStore: It is not a file.
        StoreError: The folder may not be searched.
    """
    real = os.path.realpath(path)
    database = status(real, path)
    if database is None:
        raise StoreNotFound(f"{path}: there is no such file. Check the path.", path=path)
    require_file(database, path)
    log, index, journal = (status(real + suffix, path) for suffix in ("-wal", "-shm", "-journal"))
    written = max(database.st_mtime_ns, log.st_mtime_ns if log else 0)
    tick = _CLOCK_TICK if written % _SECOND else _COARSE_TICK
    return StoreFiles(
        path=real,
        database=_stamp(database),
        log=log and _stamp(log),
        index=index and _stamp(index),
        journal=journal and _stamp(journal),
        fresh=time.time_ns() - written < tick or (HAS_LAZY_TIMES and index is not None),
    )


def _stamp(found: os.stat_result) -> FileStamp:
    return FileStamp(found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns)
