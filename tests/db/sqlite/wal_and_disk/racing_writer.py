"""A program that forces the timing of SQLite's WAL-reset bug at every checkpoint, and prints what became of the commits.

The bug needs a commit that restarts the log just after a checkpoint has read the log's header. SQLite calls the file's method
`xShmLock` before that read, and `xUnfetch` after it if the header has changed. A rival connection writes in those two calls, whenever
SQLite's locks let it. It is a program because the methods are replaced for the whole process.
"""

import _sqlite3
import json
import os
import sqlite3
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from ctypes import CDLL, CFUNCTYPE, POINTER, Structure, c_int, c_int64, c_void_p, cast, pointer
from typing import Any, ClassVar

from dura import Dura, DurableEngine
from dura.db.sqlite.guards import wal_checkpoint

LARGE = "x" * 4_200_000
"""Fills the log."""

_MAIN_DB, _CHECKPOINT_LOCK, _TAKE_EXCLUSIVE = 0x100, 1, 2 | 8

ShmLock = CFUNCTYPE(c_int, c_void_p, c_int, c_int, c_int)
Unfetch = CFUNCTYPE(c_int, c_void_p, c_int64, c_void_p)


class Methods(Structure):
    """`sqlite3_io_methods`."""

    _fields_: ClassVar[Any] = (
        ("version", c_int), ("before", c_void_p * 13), ("shm_lock", ShmLock), ("between", c_void_p * 3), ("unfetch", Unfetch),
    )  # fmt: skip


Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, c_void_p)


class Vfs(Structure):
    """The start of `sqlite3_vfs`."""

    _fields_: ClassVar[Any] = (("numbers", c_int * 3), ("pointers", c_void_p * 3), ("open", Open))


class Rival:
    """A writer that uses SQLite correctly, at the worst moments."""

    def __init__(self, path: str) -> None:
        self.connection = sqlite3.connect(path, isolation_level=None, timeout=0, check_same_thread=False)
        self.connection.executescript(
            "PRAGMA synchronous=OFF; PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=0; CREATE TABLE rival (padding)"
        )
        self.commits = self.locked_out = self.races = 0

    def write(self, size: int = 1) -> None:
        self.connection.execute("INSERT INTO rival VALUES (zeroblob(?))", [size])
        self.commits += 1

    def before_header(self) -> None:
        try:
            self.write()
        except sqlite3.OperationalError:
            self.locked_out += 1
        else:
            self.races += 1
            self.connection.execute("PRAGMA wal_checkpoint").fetchall()
            self.connection.execute("BEGIN IMMEDIATE")

    def after_header(self) -> None:
        if self.connection.in_transaction:
            self.write()
            self.connection.execute("COMMIT")


def race(path: str, action: Callable[[str], None]) -> dict[str, Any]:
    """Run the action, with a rival in the checkpoints of all connections that it opens."""
    rival = Rival(path)
    rival.write()
    find = CDLL(getattr(_sqlite3, "__file__", None)).sqlite3_vfs_find
    find.restype = POINTER(Vfs)
    vfs = find(None).contents
    original, kept = Vfs.from_buffer_copy(vfs), []

    def open_file(system: int, name: int, file: int, flags: int, out: int) -> Any:
        status = original.open(system, name, file, flags, out)
        if not status and flags & _MAIN_DB:
            place = cast(file, POINTER(POINTER(Methods)))
            kept.append(with_rival(place[0].contents, rival))
            place[0] = pointer(kept[-1])
        return status

    vfs.open = Open(open_file)
    action(path)
    vfs.open = original.open
    # The log grows beyond the part that a misled checkpoint has recorded as copied.
    with closing(rival.connection), suppress(sqlite3.DatabaseError):
        rival.write(2 * len(LARGE))
    with closing(sqlite3.connect(path)) as after:
        try:
            found = after.execute(
                "SELECT (SELECT count(*) FROM rival), * FROM pragma_integrity_check"
            ).fetchall()
        except sqlite3.DatabaseError:
            found = []
    return {
        "races": rival.races,
        "locked_out": rival.locked_out > 0,
        "sound": found == [(rival.commits, "ok")],
    }


def with_rival(original: Methods, rival: Rival) -> Methods:
    def shm_lock(file: int, lock: int, count: int, flags: int) -> Any:
        if lock == _CHECKPOINT_LOCK and count == 1 and flags == _TAKE_EXCLUSIVE:
            rival.before_header()
        return original.shm_lock(file, lock, count, flags)

    def unfetch(*arguments: int) -> Any:
        rival.after_header()
        return original.unfetch(*arguments)

    methods = Methods.from_buffer_copy(original)
    methods.shm_lock, methods.unfetch = ShmLock(shm_lock), Unfetch(unfetch)
    return methods


def unprotected(path: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE large AS SELECT ?", [LARGE])


def write(path: str) -> None:
    with closing(DurableEngine(path)) as engine:
        for value in (LARGE, ""):
            engine.spawn_task(name="job", params=value)


def transaction(path: str) -> None:
    app = Dura(path)
    with closing(app.engine):
        for name, value in enumerate((LARGE, "")):
            with app.transaction() as tx:
                tx.emit(str(name), value)


def using(path: str) -> None:
    app = Dura(path)
    with closing(app.engine), closing(sqlite3.connect(path, isolation_level=None, timeout=60)) as connection:
        connection.execute("PRAGMA wal_autocheckpoint=0")
        for name, value in enumerate((LARGE, "")):
            app.using(connection).emit(str(name), value)


def compact(path: str) -> None:
    with closing(DurableEngine(path, busy_timeout_ms=0)) as engine:
        engine.compact()


def main() -> None:
    vars(wal_checkpoint).update(_CHECK_SECONDS=0, _BACKGROUND_SECONDS=60)
    results = {}
    for action in (unprotected, write, transaction, using, compact):
        path = os.path.join(sys.argv[1], f"{action.__name__}.db")
        DurableEngine(path).close()
        results[action.__name__] = race(path, action)
        os.remove(path)
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main()
