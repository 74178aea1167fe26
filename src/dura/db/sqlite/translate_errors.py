"""Translates SQLite's errors into errors that name the file and say what to do.

An error of the disk, of permissions or of another program becomes a `StoreError`. Misuse of the `sqlite3`
module by dura itself (`ProgrammingError`) is a bug, and is raised as it is.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import clear_frames
from typing import Final

from dura.base.text.shell_quoting import quoted_path
from dura.db.damaged_values import damaged_store, may_be_damage, unreadable
from dura.errors import (
    UNREADABLE,
    DamagedValue,
    EngineError,
    NotADuraStore,
    StoreBusy,
    StoreError,
    StoreNotFound,
)
lazy from dura.records.monitor.write_faults import WriteCause

_KINDS: Final[dict[int, type[StoreError]]] = {
    sqlite3.SQLITE_BUSY: StoreBusy,
    sqlite3.SQLITE_LOCKED: StoreBusy,
    sqlite3.SQLITE_PROTOCOL: StoreBusy,
    sqlite3.SQLITE_NOTADB: NotADuraStore,
    sqlite3.SQLITE_CONSTRAINT: DamagedValue,
}
"""The exception class for each primary SQLite error code. Other codes become a plain `StoreError`."""

_MESSAGES: Final = {
    sqlite3.SQLITE_BUSY: "{path} is locked: another process kept its lock for longer than the busy "
    "timeout. Nothing was written. Try again; if it stays locked, look for a program that keeps a "
    "transaction open.",
    sqlite3.SQLITE_LOCKED: "{path} is locked by another connection of this process. Nothing was written. Try again.",
    sqlite3.SQLITE_PROTOCOL: "{path} has too many programs competing for its locks. Nothing was written. Try again.",
    sqlite3.SQLITE_FULL: "the disk that holds {path} is full. Nothing was written. Free some space and try again. "
    "A large write needs free space of twice its size.",
    sqlite3.SQLITE_IOERR: (
        "the disk that holds {path} failed ({name}). The change may not have been written. Check the system "
        "log, and check that {folder} is mounted, has free space and is not a network file system."
    ),
    sqlite3.SQLITE_READONLY: (
        "{path} is not writable ({name}). Give this user write permission to the file and to the folder "
        "{folder}, where SQLite keeps the file's -wal and -shm."
    ),
    sqlite3.SQLITE_READONLY_DBMOVED: (
        "{path} was moved, replaced or deleted while it was open. Nothing was written. Put the file back, or "
        "open the new one."
    ),
    sqlite3.SQLITE_READONLY_ROLLBACK: (
        "{path} cannot be read yet, because a program was killed while it changed the file, for example in an "
        "upgrade. Nothing is lost, as long as you keep {path}-journal. The next program that opens the store "
        "for writing rolls that change back, and so does `dura upgrade {quoted}`."
    ),
    sqlite3.SQLITE_CANTOPEN: (
        "{path} cannot be opened. Either this user lacks permission for the file, for its -wal and -shm or "
        "for the folder {folder}, or there are too many open files (`ulimit -n`)."
    ),
    sqlite3.SQLITE_PERM: "access to {path} was refused. Check this user's permission for the file.",
    sqlite3.SQLITE_AUTH: "access to {path} was refused. Check this user's permission for the file.",
    sqlite3.SQLITE_NOTADB: (
        "{path} is not a dura store: it is not a SQLite database, or it is encrypted. Check the path."
    ),
    sqlite3.SQLITE_CORRUPT: "{path} is damaged ({text}). Stop every program that uses it, and copy it "
    "together with its -wal and "
    "-shm. `dura check` lists the damage if it can read the copy. If it cannot, restore a backup, or "
    "recover what is left with "
    "`sqlite3 {quoted} .recover`.",
    sqlite3.SQLITE_CONSTRAINT: (
        "{path} contains an invalid value ({text}). Run `dura check` to find it. Nothing was written."
    ),
    sqlite3.SQLITE_TOOBIG: (
        "a value is too large for {path}: SQLite's limit is 1 GB. Store the data elsewhere, and keep only "
        "its URL or path in the store."
    ),
    sqlite3.SQLITE_NOMEM: "there is not enough memory to use {path}. Nothing was written.",
}
"""The message template for each SQLite error code. An extended code takes precedence over its primary code."""

_DAMAGE: Final = {
    "JSON cannot hold BLOB values": "a text column contains a BLOB",
    "malformed JSON": "a value is not JSON",
}
"""The messages of SQLite that have no code of their own and mean a damaged value, each with its explanation."""

_NO_UTF_8: Final = "Could not decode to UTF-8 column"

_UNKNOWN: Final = "SQLite could not work on {path}: {text} ({name}). Run `dura check` on the file."

_CAUSES: Final[dict[int, WriteCause]] = {
    sqlite3.SQLITE_BUSY: "locked",
    sqlite3.SQLITE_FULL: "full",
    sqlite3.SQLITE_READONLY: "read_only",
    sqlite3.SQLITE_IOERR: "disk_error",
}


def cause_of(error: BaseException | None) -> WriteCause | None:
    """Return why the file cannot be written, or None if the error only concerns one operation."""
    return _CAUSES.get(getattr(error, "sqlite_errorcode", 0) & 0xFF)


def translate(error: sqlite3.Error, path: str) -> StoreError:
    """Return the `StoreError` for an error of SQLite. Raise it `from` the original."""
    code: int = getattr(error, "sqlite_errorcode", 0)
    if not code and str(error).startswith(_NO_UTF_8):
        # This is Python's own error for text that is not UTF-8. Its message quotes the text, which may be a
        # secret, so remove the text to keep it out of tracebacks too.
        column = str(error).partition("'")[2].partition("'")[0]
        error.args = (f"{_NO_UTF_8} {column!r}",)
        return damaged_store(path, f"a value in column {column!r} is not UTF-8 text")
    if code == sqlite3.SQLITE_ERROR and str(error) in _DAMAGE:
        return damaged_store(path, _DAMAGE[str(error)])
    name: str = getattr(error, "sqlite_errorname", type(error).__name__)
    primary = code & 0xFF
    kind, message = _KINDS.get(primary, StoreError), _MESSAGES.get(code) or _MESSAGES.get(primary, _UNKNOWN)
    if primary == sqlite3.SQLITE_CANTOPEN:
        kind, message = _wrong_path(path) or (kind, message)
    quoted, folder = quoted_path(path), folder_of(path)
    meant = kind(message.format(path=path, quoted=quoted, folder=folder, name=name, text=error), path=path)
    meant.is_full = primary == sqlite3.SQLITE_FULL
    return meant


def folder_of(path: str) -> str:
    """Return the folder of the file, with symbolic links resolved: where SQLite keeps the file's log."""
    return os.path.dirname(os.path.realpath(path))


def _wrong_path(path: str) -> tuple[type[StoreError], str] | None:
    """Return the class and the message template for a path at which there is no file."""
    folder = folder_of(path)
    if os.path.isdir(path):
        return NotADuraStore, "{path} is not a dura store: it is a folder. Pass the path of a file."
    if not os.path.isdir(folder):
        return StoreNotFound, "there is no folder {folder}. Check the path of {path}."
    if not os.path.lexists(path) and os.access(folder, os.W_OK):
        return StoreNotFound, "there is no file {path}. Check the path."
    return None


@contextmanager
def translating_errors(path: str, *, but: type[Exception] = EngineError) -> Iterator[None]:
    """Translate errors raised in the block with `translate_error`, except instances of the class `but`."""
    try:
        yield
    except (sqlite3.Error, *UNREADABLE) as error:
        if isinstance(error, but) or (meant := translate_error(error, path)) is error:
            raise
        raise meant from error


def translate_error(error: Exception, path: str) -> Exception:
    """Return the exception to raise in place of `error`, which occurred while using the store.

    dura's own errors, and those that the application raised (for example in a signal handler), are returned
    unchanged.

    Otherwise the local variables in the traceback are cleared, because they may include a query's cursor.
    While that cursor is open, its connection cannot write and sees a stale snapshot.
    """
    if isinstance(error, EngineError | sqlite3.ProgrammingError):
        return error
    if isinstance(error, UNREADABLE) and not may_be_damage(error):
        return error
    clear_frames(error.__traceback__)
    if isinstance(error, sqlite3.Error):
        return translate(error, path)
    return unreadable(error, path) if isinstance(error, UNREADABLE) else error
