"""A store does not hide the application's tables, and does not receive its new ones."""

import re
from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest

from dura import DurableEngine, Monitor, StoreError
from dura.db.postgres import schema
from dura.db.postgres.connect import Server
from releases.stores.dumps import restore
from support.postgres.hosted import POOLED, pgbouncer
from support.postgres.server import LocalServer
from support.processes.threads import together
from support.stores.stores import rows

pytestmark = pytest.mark.server


@pytest.fixture(scope="module")
def database(server: LocalServer) -> Iterator[str]:
    """The address of a database of these tests, for the user `dura`."""
    rows(server.url, "CREATE DATABASE paths")
    yield server.url.replace("/postgres?", "/paths?")
    rows(server.url, "DROP DATABASE paths WITH (FORCE)")


@pytest.fixture(autouse=True)
def _empty(database: str) -> Iterator[None]:
    yield
    run(
        database,
        "DROP SCHEMA IF EXISTS public, dura, app, jobs, dura_default, dura_store, jobs_store, public_store CASCADE; CREATE SCHEMA public; "
        "ALTER DATABASE paths RESET ALL; ALTER ROLE dura IN DATABASE paths RESET ALL; DROP ROLE IF EXISTS jobs, web",
    )


def run(address: str, sql: str) -> None:
    with psycopg.connect(re.sub(r"&schema=\w+", "", address)) as connection:
        connection.execute(sql)


def place_of_a_new_table(address: str) -> str:
    with closing(psycopg.connect(re.sub(r"&schema=\w+", "", address))) as connection:
        connection.execute("CREATE TABLE events (title text)")
        [(place,)] = connection.execute(
            "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'events'::regclass"
        )
        return str(place)


@pytest.mark.parametrize(
    ("options", "before"),
    [
        ("&schema=dura", "SELECT"),
        ("&schema=public", "ALTER DATABASE paths SET search_path = public, app"),
        ("&schema=jobs&options=-csearch_path%3DJOBS,public", "SELECT"),
        ("&schema=jobs", "ALTER DATABASE paths SET search_path = jobs, public"),
        ("&schema=jobs", "ALTER ROLE dura IN DATABASE paths SET search_path = 'a,b', jobs, public"),
        ("&schema=jobs", "CREATE ROLE jobs LOGIN IN ROLE pg_read_all_data"),
        (
            "&schema=jobs",
            "CREATE ROLE web LOGIN SUPERUSER; ALTER ROLE web SET search_path = missing, jobs, public",
        ),
    ],
)
def test_a_store_that_would_hide_a_table_is_refused_with_an_address_that_works(
    database: str, options: str, before: str
) -> None:
    own = "app" if options == "&schema=public" else "public"
    run(database, f"{before}; CREATE SCHEMA app; CREATE TABLE {own}.tasks (title text)")
    with pytest.raises(StoreError, match=f"search_path.* The store would hide {own}.tasks") as refused:
        DurableEngine(database + options)
    assert rows(database, "SELECT 1 FROM pg_namespace WHERE nspname IN ('dura', 'jobs')") == []
    advised = str(refused.value).split()[-1]
    with closing(DurableEngine(advised)) as engine, Monitor(advised) as monitor:
        engine.spawn_task(name="job", params=None)
        assert monitor.snapshot().counts
    assert place_of_a_new_table(advised) == "public"


@pytest.mark.parametrize("name", ["public", "dura"])
def test_a_named_schema_that_hides_nothing_gets_the_store_with_a_warning(
    database: str, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    with closing(DurableEngine(f"{database}&schema={name}")) as engine:
        engine.spawn_task(name="job", params=None)
    assert rows(database, f"SELECT task_name FROM {name}.tasks") == [("job",)]
    assert ["new tables can end up among them" in each for each in caplog.messages] == [True]


def test_the_user_dura_gets_a_store_out_of_the_way_that_everybody_finds(database: str) -> None:
    together(*[lambda: DurableEngine(database).close()] * 3)
    assert rows(database, "SELECT nspname FROM pg_namespace WHERE nspname LIKE 'dura%'") == [
        ("dura_default",)
    ]
    assert place_of_a_new_table(database) == "public"
    with closing(DurableEngine(database)) as engine, Monitor(database) as monitor:
        engine.spawn_task(name="job", params=None)
        assert monitor.snapshot().counts
        assert engine.database.notes() == ()


def test_a_store_may_come_last_in_a_path_and_be_named_like_a_role_that_cannot_use_it(database: str) -> None:
    run(database, "CREATE ROLE jobs LOGIN; ALTER ROLE dura IN DATABASE paths SET search_path = public, jobs")
    DurableEngine(f"{database}&schema=jobs").close()
    assert schema.notes(Server(f"{database}&schema=jobs")) == ()


@pytest.mark.parametrize(
    ("name", "user", "change", "place"),
    [
        ("jobs", "jobs", "CREATE ROLE jobs LOGIN SUPERUSER", "public"),
        ("public", "dura", "DROP SCHEMA public; ALTER SCHEMA jobs RENAME TO public", "app"),
    ],
)
def test_an_existing_store_stays_with_a_warning_until_its_advice_is_followed(
    database: str, caplog: pytest.LogCaptureFixture, name: str, user: str, change: str, place: str
) -> None:
    with closing(DurableEngine(f"{database}&schema=jobs")) as engine:
        engine.spawn_task(name="job", params=None)
    run(database, change)
    address = f"{database}&schema={name}"
    with closing(DurableEngine(address)) as engine:
        assert engine.ready_run_count() == 1
    notes = schema.notes(Server(address))
    assert (f"role {user!r}" in notes[0], tuple(caplog.messages)) == (True, notes)
    for statement in re.findall(r"Run `(.*?)`", " ".join(notes)):
        run(database, statement)
    assert schema.notes(Server(address)) == ()
    assert place_of_a_new_table(address.replace("dura@", f"{user}@")) == place


def test_an_upgrade_behind_a_pooler_lifts_the_statement_timeout_only_for_itself(
    server: LocalServer, path: str
) -> None:
    restore("store-2.1.0-dev-postgres", path)
    name = Server(path).schema
    run(
        path,
        f"""CREATE ROLE hasty_{name} LOGIN SUPERUSER; ALTER ROLE hasty_{name} SET statement_timeout = '1h';
        CREATE FUNCTION {name}.refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            ASSERT current_setting('statement_timeout') = '0'; RETURN NEW; END $$;
        CREATE TRIGGER untimed BEFORE INSERT ON {name}.state FOR EACH ROW EXECUTE FUNCTION {name}.refuse()""",
    )
    with pgbouncer(server, user=f"hasty_{name}", sessions=1):
        with closing(DurableEngine(path + POOLED)) as engine:
            assert engine.upgrade_report
        with psycopg.connect(server.url + POOLED) as connection:
            assert connection.execute("SHOW statement_timeout").fetchall() == [("1h",)]
