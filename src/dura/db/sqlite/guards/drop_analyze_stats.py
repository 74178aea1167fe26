"""Keeping SQLite's statistics away from dura's tables.

dura's statements are written for the plans that SQLite chooses without statistics. An application's `ANALYZE`
or `PRAGMA optimize` may record that a table is tiny, and SQLite then scans it however much it grows. So pools
delete these rows. Opening a store does not, since that commit could break a transaction of the application.
"""

from typing import Final

from dura.base.store_address import is_server
from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.db.tables.catalog import IN_FILES
from dura.db.transaction import Transaction

_IS_OURS: Final = f"tbl IN {tuple(sorted(IN_FILES))}"


def forget_statistics(database: Backend) -> None:
    """Delete the query planner's statistics for dura's tables in a SQLite store.

    Nothing is written if there are none. A PostgreSQL store is left alone.
    """
    if not is_server(database.path) and database.read(_tables_with_ours):
        database.write(_delete)


def _tables_with_ours(connection: Connection) -> list[str]:
    tables = connection.execute(
        "SELECT name FROM sqlite_master WHERE name IN ('sqlite_stat1', 'sqlite_stat4')"
    )
    return [
        table
        for (table,) in tables.fetchall()
        if connection.execute(f"SELECT 1 FROM {table} WHERE {_IS_OURS} LIMIT 1").fetchall()  # noqa: S608 - constants
    ]


def _delete(tx: Transaction) -> None:
    for table in _tables_with_ours(tx.connection):
        tx.execute(f"DELETE FROM {table} WHERE {_IS_OURS}")  # noqa: S608 - constants
    # Connections reload statistics only together with the schema. A dummy schema change makes other
    # connections reload it, and the pragma does so for this one.
    tx.execute("CREATE VIEW dura_reload AS SELECT 1")
    tx.execute("DROP VIEW dura_reload")
    tx.execute("PRAGMA writable_schema=RESET")
