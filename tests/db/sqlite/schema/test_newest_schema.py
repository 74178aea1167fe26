"""A new file gets its schema from one generated script, which must give what the migrations give.

`make schema` writes the script.
"""

import os
import sqlite3
from contextlib import closing

import pytest

from dura import DurableEngine
from dura.db.sqlite.schema import versions
from dura.db.tables.schema_version import VERSION

pytestmark = pytest.mark.core

SCRIPT = versions.script_folder() / "newest" / f"{VERSION:04}.sql"
HEADING = "-- Generated from the migrations by `make schema`. Do not edit it.\n"
SCHEMA = "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY rowid"


@pytest.fixture
def migrated():
    with closing(sqlite3.connect(":memory:")) as connection:
        for migration in sorted(versions.script_folder().glob("migrations/*.sql")):
            connection.executescript(migration.read_text("utf-8"))
        yield connection


def test_the_generated_script_gives_the_schema_and_the_rows_that_the_migrations_give(migrated):
    if os.environ.get("DURA_TEST_RECORD"):
        for earlier in SCRIPT.parent.glob("*.sql"):
            earlier.unlink()
        statements = [f"{sql};\n" for *_, sql in migrated.execute(SCHEMA) if sql]
        SCRIPT.write_text("".join([HEADING, *statements]), "utf-8")
    assert list(SCRIPT.parent.iterdir()) == [SCRIPT], "run `make schema`"
    with closing(versions.newest_schema()) as new:
        assert new.execute(SCHEMA).fetchall() == migrated.execute(SCHEMA).fetchall(), "run `make schema`"
        assert list(new.iterdump()) == list(migrated.iterdump())


def test_a_new_store_has_that_schema_without_running_a_migration(migrated, path, monkeypatch):
    read, statements = set(), versions.statements
    monkeypatch.setattr(versions, "statements", lambda script: read.add(script) or statements(script))
    DurableEngine(path).close()
    assert read == {f"newest/{SCRIPT.name}"}
    with closing(sqlite3.connect(path)) as new:
        assert new.execute(SCHEMA).fetchall() == migrated.execute(SCHEMA).fetchall()
