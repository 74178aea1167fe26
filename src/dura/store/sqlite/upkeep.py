"""Checking a store for damage, and compacting its file. Both read all of it."""

from __future__ import annotations

import sqlite3
from typing import Final

from dura.records import Finding
from dura.store.counts import wrong
from dura.store.damage import Stream, any_text, damaged
from dura.store.invariants import exceptions
from dura.store.sqlite.connections import execute_when_free

COUNTERS: Final = "the counters agree with the tasks"
"""The only rule that `dura check --repair` can restore, from the rest of the store."""

_MOST_BREACHES: Final = 20
"""Maximum number of breaches of one rule that are reported."""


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


def broken_rules(connection: sqlite3.Connection, stream: Stream | None = None) -> list[Finding]:
    """Check the values, the invariants and the counters. `stream` reads whole tables, if `execute` should not."""
    found = []
    with any_text(connection):
        if unreadable := damaged(connection, stream or connection.execute, _MOST_BREACHES):
            found.append(Finding(rule="every value can be read", breaches=tuple(unreadable)))
        found += [Finding(rule=rule, breaches=tuple(ids)) for rule, ids in exceptions(connection)]
        if miscounted := wrong(connection):
            found.append(Finding(rule=COUNTERS, breaches=tuple(miscounted[:_MOST_BREACHES])))
    return found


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
