"""`db/tables/catalog.py` agrees with the migrations of both databases, and with the descriptions of the columns."""

import re
import sqlite3
import tomllib
from contextlib import closing

import pytest

from dura.db.sqlite.schema import versions
from dura.db.tables import catalog
from dura.db.tables.schema_version import VERSION

pytestmark = [pytest.mark.core, pytest.mark.server]

DESCRIBED = tomllib.loads((versions.script_folder() / "migrations/descriptions.toml").read_text("utf-8"))


def columns_in_a_file():
    """Yield each version, and the columns that a store has after its migration."""
    columns = "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.type = 'table'"
    yield 1, [(table, name) for table, names in versions.COLUMNS_1_3_0.items() for name in names.split()]
    with closing(sqlite3.connect(":memory:")) as store:
        for version in range(2, VERSION + 1):
            versions.migrate(store, version - 1, until=version)
            yield version, store.execute(columns).fetchall()


def columns_on_a_server(url):
    import psycopg

    from dura.db.postgres.schema import script_folder

    columns = """
        SELECT relname::text, attname::text FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE relnamespace = 'migrated'::regnamespace AND relkind = 'r' AND attnum > 0
    """
    with closing(psycopg.connect(url)) as store:  # Nothing is committed.
        store.execute("CREATE SCHEMA migrated; SET LOCAL search_path = migrated")
        for script in sorted(script_folder().glob("migrations/*.sql")):
            store.execute(script.read_text("utf-8"))
            yield int(script.stem), store.execute(columns).fetchall()


def test_each_migration_adds_the_tables_and_the_column_that_are_listed_for_it(server):
    history = dict(columns_in_a_file() if server is None else columns_on_a_server(server.url))
    for version, columns in history.items():
        names = {table for table, _ in columns}
        assert names & catalog.ALL.keys() == {
            name for name, table in catalog.ALL.items() if table.since <= version
        }
        marks = [since for since, column in catalog.ADDED_COLUMN.items() if column in columns]
        assert max(marks, default=min(version, 2)) == version
    assert names == (catalog.IN_FILES if server is None else catalog.ON_SERVERS) - catalog.RENAMED
    for name, table in catalog.ALL.items():
        assert {(name, column) for column in table.key + table.all_json} <= set(history[VERSION])
        # A slot and a stale run describe a function that still executes, even if its task has been removed.
        is_apart = name in ("tasks", "dura_slots", "dura_stale_runs")
        assert table.belongs_to_task == (not is_apart and (name, "task_id") in history[VERSION])


@pytest.mark.parametrize("name", catalog.ALL)
def test_the_json_columns_are_those_that_are_described_as_json(name):
    described = [
        column for column, text in DESCRIBED[name]["columns"].items() if re.search(r"JSON|`\{", text)
    ]
    assert sorted(catalog.ALL[name].all_json) == sorted(described)
