"""The application's own statements and commits, which psycopg executes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dura.store.connection import Values
from dura.store.postgres.connection import ServerConnection
from dura.store.postgres.dialect import with_percent_signs


def execute(connection: ServerConnection, sql: str, values: Values) -> list[Any]:
    """Execute one statement, and return its rows. Its placeholders may be those of `sqlite3` or of psycopg."""
    text, names = with_percent_signs(sql)
    if values and "%s" in text.replace("%%", ""):
        sql, values = text, [values[name] for name in names] if isinstance(values, Mapping) else values
    with connection.driver.cursor() as cursor:
        # In binary, the server takes only one statement, so none can hide a COMMIT.
        cursor.execute(sql, values or None, binary=not values)
        return cursor.fetchall() if cursor.description else []


def commit(connection: ServerConnection) -> None:
    """Commit by the driver, whose errors about the application's constraints are raised as they are."""
    connection.driver.commit()
