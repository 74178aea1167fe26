"""Checking a store for damage, and compacting its file. Both read all of it."""

from __future__ import annotations

import sqlite3

from dura.records import Finding
from dura.store.invariants import broken_rules
from dura.store.sqlite.connections import execute_when_free


def findings(connection: sqlite3.Connection) -> tuple[Finding, ...]:
    """Run SQLite's integrity check and check the store's invariants, in the open transaction or one of its own."""
    begins = not connection.in_transaction
    if begins:
        connection.execute("BEGIN")
    try:
        damage = [row[0] for row in connection.execute("PRAGMA integrity_check(20)") if row[0] != "ok"]
        found = [Finding(rule="SQLite's integrity check passes", breaches=tuple(damage))] if damage else []
        found += broken_rules(connection)
    finally:
        if begins:
            connection.execute("ROLLBACK")
    return tuple(found)


def compact(connection: sqlite3.Connection, timeout: float) -> tuple[int, int]:
    """VACUUM the file, which returns freed pages from then on. Returns its size before and after, in bytes.

    The connection must be in autocommit mode.
    """
    before = _size(connection)
    execute_when_free(connection, "PRAGMA auto_vacuum=INCREMENTAL", timeout)
    execute_when_free(connection, "PRAGMA wal_checkpoint(TRUNCATE)", 0).fetchall()
    connection.execute("PRAGMA temp_store=FILE")
    try:
        execute_when_free(connection, "VACUUM", timeout)
    finally:
        connection.execute("PRAGMA temp_store=MEMORY")
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return before, _size(connection)


def _size(connection: sqlite3.Connection) -> int:
    pages, page_size = (
        connection.execute(f"PRAGMA {fact}").fetchone()[0] for fact in ("page_count", "page_size")
    )
    return int(pages * page_size)
