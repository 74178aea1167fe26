"""Runs the queries of `dura check` on PostgreSQL, in linear time and with little memory."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

from dura.db.postgres.connection import ServerConnection
from dura.records import Finding
from dura.store.check import broken_rules


def findings(connection: ServerConnection) -> tuple[Finding, ...]:
    """Return the invariants that the store violates. The connection must have an open transaction."""
    # With stale statistics, a nested loop may read one table again for each row of the other.
    for setting in ("enable_seqscan = on", "enable_hashjoin = on", "enable_nestloop = off"):
        connection.execute(f"SET LOCAL {setting}")
    with connection.without_timeouts():
        return tuple(broken_rules(connection, partial(_stream, connection)))


def _stream(connection: ServerConnection, sql: str) -> Iterator[Any]:
    connection.execute(f"DECLARE dura_checked NO SCROLL CURSOR FOR {sql}")
    try:
        while rows := connection.execute("FETCH 1000 FROM dura_checked").fetchall():
            yield from rows
    except GeneratorExit:
        pass  # The caller has found enough.
    connection.execute("CLOSE dura_checked")
