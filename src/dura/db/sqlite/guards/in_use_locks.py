"""Extra file locks that tell other programs that this process uses a store, and with which log (Linux only).

A process loses SQLite's locks on a file when it closes any descriptor of that file, as `shutil.copy` does.
The next program would then reset the WAL index (`-shm`), or remove the write-ahead log (`-wal`). So the
database file and the index each get three more locks:

- A **copy** of the lock that SQLite holds while it has the file open. Closing another descriptor does not
  release the copy.
- A **signature**, whose byte offset is a hash of the inodes of database, log and index. A program with a
  different signature would overwrite our commits: it opened the store through a hard link or a mounted file,
  or after one of the files was deleted.
- A **canary**, which is lost together with SQLite's locks, so that dura can warn. The locks of a transaction
  have no copies, because a long call in C would keep Python from releasing them.

In a network folder, the database file also gets a lock whose offset is a hash of the machine. Two machines do not
share the memory of the index, so they would overwrite each other's commits too.

Closing our descriptors would drop the locks of the application's connections too, so they stay open until no
program uses the file. Callers must hold `opening_and_closing.lock`.
"""

import atexit
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol
from zlib import crc32

from dura.base.system.files.byte_range_locks import (
    close_unless_locked,
    has_kept_locks,
    lock_within,
    share,
    unlock,
)
from dura.base.system.files.files import kernel_id, read_at, shared_file_system
from dura.base.system.processes.processes import at_fork
from dura.db.sqlite.guards.deleted_wal_guard import OpenLog
from dura.errors import StoreError, raised_by_dura

DATABASE_BYTE: Final = 0x4000_0002
_INDEX_BYTE: Final = 128
"""The bytes that every connection in WAL mode locks, in the database file and in the WAL index.

See https://sqlite.org/walformat.html.
"""

_READER_BYTES: Final = range(124, 128)
_FRAMES: Final = struct.Struct("=16xI84x4I")
"""Layout of the WAL index's header: the log's last frame, then the read mark for each of `_READER_BYTES`.

A read mark is the last frame that the readers who lock that byte can see.
"""

_MACHINES: Final = 1 << 47
_CANARIES: Final = 1 << 48
_SIGNATURES: Final = 1 << 49
"""Byte offsets at which the machine, canary and signature locks begin, beyond the end of the largest database."""

_MAX_UNUSED_DESCRIPTORS: Final = 128
"""Maximum number of unused descriptors that stay open because other programs still use their files.

At this limit, further files get no extra locks.
"""


class Holder(Protocol):
    """A connection slot. This module's locks are held on its behalf for as long as its `log` is set."""

    log: OpenLog | None


class _File:
    """This process's locks on a store's file or on its index."""

    def __init__(self, path: bytes, byte: int) -> None:
        self.holders: set[Holder] = set()
        self.byte, self.signature, self.canary = byte, 0, 0
        self.machine = _machine_byte(path) if byte == DATABASE_BYTE else 0
        self.descriptors = [os.open(path, os.O_RDWR)]

    def hold(self, holder: Holder, signature: int) -> bool:
        """Take the locks on behalf of `holder`. Return False if it is in use with another signature or machine."""
        if self.holders:
            if signature != self.signature:
                return False
            self.holders.add(holder)
            return True
        self.signature, descriptor = signature, self.descriptors[0]
        # Check before locking too. Otherwise a program that is about to be refused would briefly hold its
        # signature, and could cause a third program to be refused.
        if self.has_other_machine() or self._has_other_signature():
            return False
        self.holders.add(holder)
        canary = self.canary or _CANARIES + int.from_bytes(os.urandom(5))
        share(descriptor, self.byte)
        share(descriptor, signature)
        if self.machine:
            share(descriptor, self.machine)
        share(descriptor, canary, kept=False)
        # Some file systems do not report the canary lock. It is then disabled.
        self.canary = lock_within(descriptor, canary, 1) or 0
        return not (self.has_other_machine() or self._has_other_signature())

    def has_other_machine(self) -> bool:
        """Whether a program on another machine uses the file."""
        if not self.machine:
            return False
        below = lock_within(self.descriptors[0], _MACHINES, self.machine - _MACHINES)
        above = lock_within(self.descriptors[0], self.machine + 1, _CANARIES - self.machine - 1)
        return max(below or 0, above or 0) > _MACHINES

    def _has_other_signature(self) -> bool:
        below = lock_within(self.descriptors[0], _SIGNATURES, self.signature - _SIGNATURES)
        above = lock_within(self.descriptors[0], self.signature + 1, 0)
        # Ignore a lock on the whole file, which begins at a lower offset.
        return max(below or 0, above or 0) > _SIGNATURES


_files: Final[dict[tuple[int, ...], _File]] = {}
"""The locked files, keyed by process id, inode and device.

The process id keeps a child that was forked without Python's fork hooks from touching its parent's locks.
"""


def hold(holder: Holder, log: OpenLog) -> None:
    """Take the extra locks for a connection that has read the store, as far as the system supports them.

    Raises:
        StoreError: Another connection uses the same database file or WAL index with a different set of files,
            or from another machine.
    """
    # The devices are left out, since they may have other numbers in a container.
    signature = _SIGNATURES + 1 + crc32(b"%d %d %d" % (log.database[0], log.log[0], log.log_index[0]))
    try:
        for suffix, identity, byte in (
            (b"", log.database, DATABASE_BYTE),
            (b"-shm", log.log_index, _INDEX_BYTE),
        ):
            key = (os.getpid(), *identity)
            own = _own()
            if (file := own.get(key)) is None:
                unused = sum(not each.holders for each in own.values())
                if unused >= _MAX_UNUSED_DESCRIPTORS or not has_kept_locks(log.real_path + b"-wal"):
                    return
                file = _files[key] = _File(log.real_path + suffix, byte)
            if not file.hold(holder, signature):
                raise (_used_by_other_machine if file.has_other_machine() else _used_with_other_files)(
                    log.path
                )
    except raised_by_dura(OSError):
        pass  # This user may only read, or the file system has no such locks.


def has_lost_locks(log: OpenLog) -> bool:
    """Whether this process has lost SQLite's locks on the WAL index. Each loss is reported only once.

    A caller that holds the log open does not need `opening_and_closing.lock`.
    """
    file = _files.get((os.getpid(), *log.log_index))
    try:
        if file is None or not file.canary or lock_within(file.descriptors[0], file.canary, 1):
            return False
    except raised_by_dura(OSError, IndexError):
        return False
    file.canary = 0
    return True


def has_reader_behind(log: OpenLog) -> bool:
    """Whether some reader is known to have a snapshot older than the write-ahead log's last frame.

    A caller that holds the log open does not need `opening_and_closing.lock`.
    """
    try:
        descriptor = _files[os.getpid(), *log.log_index].descriptors[0]
        last, *seen = _FRAMES.unpack(read_at(descriptor, _FRAMES.size, 0))
        behind = (byte for byte, frame in zip(_READER_BYTES, seen, strict=True) if frame < last)
        return any(lock_within(descriptor, byte, 1) for byte in behind)
    except raised_by_dura(OSError, LookupError, struct.error):
        return False


def release_closing() -> None:
    """Release the extra locks of the holders whose `log` is None.

    Call this before closing a connection, so that SQLite can remove the log when the last connection closes.
    """
    _release(lambda holder: holder.log is None)


def release_replaced(path: str) -> None:
    """Release the extra locks of engines that were never closed, and whose file at `path` was replaced.

    This lets SQLite reset the WAL index for the new file.
    """
    try:
        identity, index = (os.stat(each)[1:3] for each in (path, f"{os.path.realpath(path)}-shm"))
    except raised_by_dura(OSError):
        return
    _release(
        lambda holder: (log := holder.log) is None or (log.log_index == index and log.database != identity)
    )


def close_unused() -> None:
    """Close the files that no program uses any more."""
    for key, file in _own().items():
        # Remove the entry while closing the file, since the garbage collector may re-enter this function.
        if not file.holders and _files.pop(key, None) is not None:
            try:
                # Unlock again, in case Ctrl-C interrupted `_release` before it did.
                unlock(file.descriptors[0])
                close_unless_locked(file.descriptors, file.byte)
            except raised_by_dura(OSError):
                pass
            finally:
                if file.descriptors:
                    _files[key] = file


def _machine_byte(path: bytes) -> int:
    """Return the offset of this machine's lock on a file, or 0 if no other machine can have the file open."""
    try:
        machine = kernel_id() if shared_file_system(os.path.dirname(os.fsdecode(path))) else None
    except raised_by_dura(OSError):
        return 0
    return _MACHINES + 1 + crc32(machine) if machine else 0


def _used_by_other_machine(path: str) -> StoreError:
    return StoreError(
        f"{path}: a program on another machine uses this store through a shared folder, so each would overwrite "
        "the other's commits. Nothing was written. Run all programs on one machine, with the store on a local disk. "
        "For several machines, move the store to PostgreSQL with `dura copy`.",
        path=path,
    )


def _used_with_other_files(path: str) -> StoreError:
    return StoreError(
        f"{path}: a running program uses this store with another write-ahead log, so each would overwrite "
        "the other's commits. The file is hard-linked or mounted without its folder, or the file, its -wal "
        "or its -shm was deleted or replaced. Nothing was written; stop all programs that use the store, "
        "and start them all with the path that the running program uses.",
        path=path,
    )


def _release(is_done: Callable[[Holder], bool]) -> None:
    for file in _own().values():
        remaining = {holder for holder in file.holders.copy() if not is_done(holder)}
        try:
            if file.holders and not remaining:
                unlock(file.descriptors[0])
        except raised_by_dura(OSError):
            pass
        finally:
            # Drop the holders even after Ctrl-C. Once the lock is gone SQLite removes the log, and a leftover
            # holder would cause the next log to be refused.
            file.holders &= remaining


def _own() -> dict[tuple[int, ...], _File]:
    _forget_closed()
    process = os.getpid()
    return {key: file for key, file in _files.copy().items() if key[0] == process}


def _forget_closed() -> None:
    """Forget the unused files whose descriptors other code has closed.

    A daemon may close all descriptors after closing its engines, and the numbers are then reused for other
    files.
    """
    for key, file in _files.copy().items():
        try:
            if file.holders or os.fstat(file.descriptors[0])[1:3] == key[1:]:
                continue
        except raised_by_dura(OSError, IndexError):
            pass
        _files.pop(key, None)


def _close_in_child() -> None:
    _forget_closed()
    while _files:
        with suppress(OSError):
            list(map(os.close, _files.popitem()[1].descriptors))


# Release the extra locks at exit, before Python closes the remaining connections.
atexit.register(_release, lambda _: True)
at_fork(after_in_child=_close_in_child)
