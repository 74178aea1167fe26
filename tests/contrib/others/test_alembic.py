"""With the filter of the guide to transactions, Alembic's migrations change the application's tables, and none of dura's."""

import re
import shutil
from contextlib import closing
from pathlib import Path
from textwrap import indent
from uuid import uuid4

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext

from docs.support.pages import ROOT
from dura import DurableEngine, InvalidValue
from dura.contrib.alembic import hide_store
from releases.manual.manuals import manuals
from releases.stores.dumps import script_of
from support.stores.stores import own_connection

pytestmark = pytest.mark.server

PAGE = "docs/howto/transactions.md"
manual = manuals(PAGE)

ENV = """
from alembic import context
target_metadata = context.config.attributes["models"]
with context.config.attributes["database"].connect() as connection:
{recipe}
    with context.begin_transaction():
        context.run_migrations()
"""


@pytest.fixture
def address(server, tmp_path):
    """A database of its own, since Alembic looks at all schemas."""
    if server is None:
        yield f"sqlite:///{tmp_path / 'shop.db'}"
        return
    name = f"alembic_{uuid4().hex}"
    with own_connection(server.url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name}")
        yield re.sub(r"(://[^/]*/)\w*", rf"\g<1>{name}", server.url, count=1)
        admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def database(address):
    return sa.create_engine(address.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool)


def models(*names):
    metadata = sa.MetaData()
    for name in names:
        sa.Table(name, metadata, sa.Column("id", sa.Integer))
    return metadata


def dropped(connection, own_filter=None):
    """The tables that Alembic would drop if all models were deleted."""
    options = {"include_schemas": True, "include_name": hide_store(connection, own_filter)}
    changes = compare_metadata(MigrationContext.configure(connection, opts=options), models())
    return {table.fullname for kind, table in changes if kind == "remove_table"}


def test_generated_migration_drops_a_deleted_model_and_keeps_the_store(
    manual, address, database, tmp_path, caplog
):
    config = Config(tmp_path / "alembic.ini")
    command.init(config, str(tmp_path / "migrations"))
    recipe = manual.block_with(PAGE, "hide_store").replace("configure(", "configure(include_schemas=True, ")
    (tmp_path / "migrations" / "env.py").write_text(ENV.format(recipe=indent(recipe, "    ")))

    def migrate(*names):
        config = Config(tmp_path / "alembic.ini", attributes={"database": database, "models": models(*names)})
        script = command.revision(config, autogenerate=True)
        command.upgrade(config, "head")
        assert set(sa.inspect(database).get_table_names()) >= set(names)
        upgrade = Path(script.path).read_text().partition("def downgrade")[0]
        return re.findall(r"op\.(\w+)\('(\w+)", upgrade)

    migrate("users", "dura_fans")
    with closing(DurableEngine(address, adopt=True)) as engine:
        engine.spawn_task(name="job", params=None)
        assert migrate("users", "posts") == [("create_table", "posts"), ("drop_table", "dura_fans")]
        assert engine.task_counts_by_state() == {"pending": 1}
        assert engine.check() == ()
    DurableEngine(address, adopt=True).close()
    assert caplog.text.count("include_name=hide_store(connection)") == 1


def test_namesakes_in_a_database_without_a_store_are_not_hidden(database):
    names = {"tasks", "runs", "checkpoints", "events", "waits", "state", "dura_calls"}
    models(*names).create_all(database)
    with database.connect() as connection:
        assert dropped(connection) == names


def test_namesakes_beside_a_store_are_left_to_the_applications_filter(address, database, server, caplog):
    models("pool_locks").create_all(database)
    DurableEngine(address, adopt=True).close()
    assert "Alembic" not in caplog.text
    with database.connect() as connection:
        connection.exec_driver_sql("CREATE SCHEMA other" if server else "ATTACH ':memory:' AS other")
        connection.exec_driver_sql("CREATE TABLE other.tasks (id integer)")
        assert dropped(connection) == {"pool_locks", "other.tasks"}
        assert dropped(connection, lambda name, *_: name != "tasks") == {"pool_locks"}
        assert dropped(connection, lambda name, *_: name != "other") == {"pool_locks"}
        if server:
            connection.exec_driver_sql("SET search_path = public, dura_default")
            connection.exec_driver_sql("CREATE TABLE dura_default.notes (id integer)")
            assert dropped(connection) == {"pool_locks", "other.tasks", "notes", "dura_default.notes"}


@pytest.mark.parametrize("others", [(), ("users",)])
def test_store_is_made_again_after_its_tables_were_dropped(address, database, server, others):
    models(*others).create_all(database)
    DurableEngine(address, adopt=True).close()
    with database.begin() as connection:
        for table in set(sa.inspect(connection).get_table_names("dura_default" if server else None)) - set(
            others
        ):
            connection.exec_driver_sql(
                f"DROP TABLE dura_default.{table} CASCADE" if server else f"DROP TABLE {table}"
            )
    with closing(DurableEngine(address, adopt=bool(others))) as engine:
        engine.spawn_task(name="job", params=None)
        assert engine.task_counts_by_state() == {"pending": 1}
        assert engine.check() == ()


@pytest.mark.parametrize("fixture", ["store-1.3.0.db", "store-2.0.0.sql", "store-2.1.0-dev.sql"])
def test_old_store_is_hidden_before_and_after_its_upgrade(tmp_path, fixture):
    old, path = ROOT / "tests" / "fixtures" / fixture, tmp_path / "old.db"
    if old.suffix == ".db":
        shutil.copyfile(old, path)
    else:
        with closing(own_connection(path)) as connection:
            connection.executescript(script_of(old.stem))
    database = sa.create_engine(f"sqlite:///{path}", poolclass=sa.NullPool)
    with database.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE users (id integer)")
        assert dropped(connection) == {"users"}
    DurableEngine(path).close()
    with database.connect() as connection:
        assert dropped(connection) == {"users"}


def test_a_filter_without_a_connection_hides_the_names_of_the_store():
    is_included = hide_store(None)
    names = "tasks", "pool_locks", "users"
    assert [name for name in names if is_included(name, "table", {"schema_name": None})] == ["users"]


def test_anything_but_a_connection_is_refused():
    with pytest.raises(InvalidValue, match="not Engine"):
        hide_store(sa.create_engine("sqlite://"))
