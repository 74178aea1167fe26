"""Checking a store for damage, and compacting its file. Both read all of it."""

import sqlite3
from collections.abc import Callable
from typing import Final

from dura.db.connection import Connection
from dura.db.sqlite.connections import execute_when_free
from dura.db.sqlite.guards.wal_checkpoint import WriteAheadLog, has_reset_bug
from dura.errors import StoreError
from dura.records import Finding

_UNDEFINED: Final = ("unknown function", "no such function", "no such collation sequence")
"""How SQLite's errors begin if the schema uses something that only the application's connections define."""


def findings(
    connection: sqlite3.Connection, rules: Callable[[Connection], list[Finding]]
) -> tuple[Finding, ...]:
    """Run SQLite's integrity check and then `rules`, in the open transaction or one of its own."""
    begins = not connection.in_transaction
    if begins:
        connection.execute("BEGIN")
    try:
        checks = ["PRAGMA integrity_check(20)"]
        if left_out := _unchecked_tables(connection):
            checks = [_check_of(table) for table in _tables(connection) if table not in left_out]
        damage = [row[0] for check in checks for row in connection.execute(check) if row[0] != "ok"][:20]
        found = [Finding(rule="SQLite's integrity check passes", breaches=tuple(damage))] if damage else []
        found += rules(connection)
    finally:
        if begins:
            connection.execute("ROLLBACK")
    return tuple(found)


def notes(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Return what `findings` leaves out, and the risks that no check of the file would find."""
    found = [
        f"the table {table!r} was not checked, because it uses something that only the application defines "
        f"({why}). To check it, run `PRAGMA integrity_check` on one of the application's connections."
        for table, why in _unchecked_tables(connection).items()
    ]
    if has_reset_bug(sqlite3.sqlite_version_info):
        found.append(
            f"SQLite {sqlite3.sqlite_version} has the WAL-reset bug, which in rare cases loses commits. "
            "dura's connections avoid it, but an application's own connections to this file, and "
            "Litestream, run their own WAL checkpoints. If you use either, run `PRAGMA "
            "wal_autocheckpoint=0` on each of your connections or use SQLite 3.51.3 or later, and use a "
            "Litestream that is built with such a version."
        )
    return tuple(found)


def compact(connection: sqlite3.Connection, log: WriteAheadLog, timeout: float) -> tuple[int, int]:
    """VACUUM the file and enable incremental auto-vacuum. Return its size before and after, in bytes.

    The connection must be in autocommit mode.
    """
    before = _size(connection)
    execute_when_free(connection, "PRAGMA auto_vacuum=INCREMENTAL", timeout)
    log.truncate(0)
    connection.execute("PRAGMA temp_store=FILE")
    try:
        execute_when_free(connection, "VACUUM", timeout)
    except sqlite3.OperationalError as error:
        if str(error).startswith(_UNDEFINED):
            raise StoreError(
                "the file cannot be compacted, because one of the application's tables uses a function or a "
                f"collation that only the application defines ({error}). Nothing was changed. Run "
                "`PRAGMA auto_vacuum=INCREMENTAL` and then `VACUUM` on one of the application's connections."
            ) from error
        if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_IOERR:
            raise StoreError(
                f"the file cannot be compacted ({error}). Compacting needs a writable folder with enough "
                "space for a temporary copy of the store. Set TMPDIR to such a folder. If TMPDIR already "
                "names one, check the system log for a failing disk."
            ) from error
        raise
    finally:
        connection.execute("PRAGMA temp_store=MEMORY")
    log.truncate(timeout)
    return before, _size(connection)


def _unchecked_tables(connection: sqlite3.Connection) -> dict[str, str]:
    """Return the tables that SQLite cannot check on this connection, each with the reason. No row is read."""
    found = {}
    for table in _tables(connection):
        try:
            connection.execute(f"EXPLAIN {_check_of(table)}").close()
        except sqlite3.OperationalError as error:
            if str(error).startswith(_UNDEFINED):
                found[table] = str(error)
    return found


def _tables(connection: sqlite3.Connection) -> list[str]:
    """Return the tables that have pages. The check of `sqlite_master` also covers the list of free pages."""
    rows = connection.execute(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage > 0 ORDER BY 1"
    )
    return ["sqlite_master", *(name for (name,) in rows.fetchall())]


def _check_of(table: str) -> str:
    quoted = table.replace('"', '""')
    return f'PRAGMA integrity_check("{quoted}")'


def _size(connection: sqlite3.Connection) -> int:
    size = connection.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
    return int(size.fetchall()[0][0])
