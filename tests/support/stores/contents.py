"""Keeps the rows of a store and puts them back, ids and all, for tests that begin with the same store many times."""

import sqlite3
from typing import Any

from support.stores.stores import TABLES

Rows = dict[str, list[tuple[Any, ...]]]


def keep(connection: Any) -> Rows:
    """Every row of the store."""
    if isinstance(connection, sqlite3.Connection):
        queries = {
            table: f"SELECT rowid, * FROM {table} ORDER BY rowid" for table in (*TABLES, "failure_counts")
        }
        queries["dura_counts"] = "SELECT * FROM dura_counts"
    else:
        queries = {
            table: f"SELECT * FROM {table}"
            for table in (*TABLES, "failure_count_shards", "task_count_shards")
        }
    return {table: connection.execute(query).fetchall() for table, query in queries.items()}


def restore(connection: Any, kept: Rows) -> None:
    """Make the store what it was."""
    connection.execute("BEGIN IMMEDIATE")
    for table, rows in kept.items():
        connection.execute(f"DELETE FROM {table}")
        if rows:
            columns = ""
            if isinstance(connection, sqlite3.Connection) and table != "dura_counts":
                names = connection.execute("SELECT group_concat(name) FROM pragma_table_info(?)", (table,))
                columns = f"(rowid, {names.fetchone()[0]})"
            connection.executemany(
                f"INSERT INTO {table} {columns} VALUES ({', '.join('?' * len(rows[0]))})", rows
            )
    connection.execute("COMMIT")
