"""Keeps dura's tables out of the migrations that Alembic generates.

Alembic drops every table for which it finds no model. It sees dura's tables in a SQLite file that your application
shares with the store. On PostgreSQL it sees them with `include_schemas=True`, or if their schema is on the search path.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Any, Final

from sqlalchemy import false, func, inspect, select
from sqlalchemy.engine import Connection

from dura import InvalidValue
from dura.store.sqlite import versions

__all__ = ["hide_store"]

_ONLY_IN_FILES: Final = {"failure_counts", versions.FENCE_TABLE}
_ONLY_ON_SERVERS: Final = {"failure_count_shards", "task_count_shards", "pool_locks"}


def hide_store(
    connection: Connection, include_name: Callable[..., bool] | None = None
) -> Callable[..., bool]:
    """Return a filter that hides dura's tables. Pass it to Alembic's `context.configure` as `include_name`.

    The filter hides a table only in a file or schema that holds a store. So Alembic still sees your own table `tasks`
    elsewhere, and still drops the table of a model that you have deleted.

    Args:
        connection: The connection that you pass to `context.configure`. Offline migrations need no filter.
        include_name: The filter that you already have, which then decides about all other names.

    Raises:
        InvalidValue: `connection` is not a `Connection` of SQLAlchemy.
    """
    if not issubclass(type(connection), Connection):
        raise InvalidValue(
            f"hide_store needs the Connection that context.configure gets, not {type(connection).__name__}. "
            "Offline migrations need no filter."
        )
    # A query here would begin a transaction, and Alembic would then not commit its migrations.
    tables = _table_names(connection.dialect.name)

    def is_included(name: str | None, kind: str, parents: Mapping[str, Any]) -> bool:
        if kind == "table" and name in tables and _is_in_a_store(connection, name, parents["schema_name"]):
            return False
        return include_name is None or include_name(name, kind, parents)

    return is_included


def _table_names(dialect: str) -> set[str]:
    with closing(versions.newest_schema()) as model:
        in_both = versions.own_tables(model) - _ONLY_IN_FILES
    return {"sqlite": in_both | _ONLY_IN_FILES, "postgresql": in_both | _ONLY_ON_SERVERS}.get(dialect, set())


def _is_in_a_store(connection: Connection, table: str, schema: str | None) -> bool:
    inspector = inspect(connection)
    if schema is None and connection.dialect.name == "postgresql":
        # Alembic lists the tables of the whole search path as those of the default schema.
        search_path = connection.scalars(select(func.unnest(func.current_schemas(false())))).all()
        schema = next((each for each in search_path if inspector.has_table(table, each)), None)
    if not set(inspector.get_table_names(schema)) >= versions.COLUMNS_1_3_0.keys():
        return False
    columns = {column["name"] for column in inspector.get_columns("waits", schema)}
    return columns >= set(versions.COLUMNS_1_3_0["waits"].split())
