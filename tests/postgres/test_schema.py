"""Creating, upgrading and refusing a store on a server."""

from __future__ import annotations

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from conftest import TABLES, plain, rows, wait_until
from dura import (
    DamagedValue,
    DurableEngine,
    NotADuraStore,
    StoreBusy,
    StoreNeedsUpgrade,
    StoreNotFound,
    StoreTooNew,
)
from dura.store import schema_version
from dura.store.damage import columns_of
from dura.store.postgres import schema
from dura.store.postgres.server import Server
from released.dumps import restore


def test_the_tables_have_the_columns_of_a_file(engine: DurableEngine, path: str, empty_store: Path) -> None:
    with plain(path) as on_server, plain(empty_store) as in_file:
        for table in TABLES:
            assert [each for each in columns_of(on_server, table) if each.name != "rowid"] == columns_of(
                in_file, table
            )


@pytest.mark.parametrize(
    "change",
    [
        "tasks SET state = 'paused'",
        "tasks SET state = 'completed'",
        "tasks SET max_attempts = 0",
        "runs SET state = 'running'",
        "runs SET wake_event = 'e'",
    ],
)
def test_an_illegal_state_is_refused(engine: DurableEngine, path: str, change: str) -> None:
    engine.spawn_task(name="job", params=None)
    with pytest.raises(DamagedValue, match="check constraint"):
        rows(path, f"UPDATE {change}")


def test_programs_that_start_at_once_create_one_store(path: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: DurableEngine(path).spawn_task(name="job", params=None), range(4)))
    assert rows(path, "SELECT count(*) FROM tasks") == [(4,)]


def test_a_missing_store_and_a_schema_with_other_tables_are_refused(path: str) -> None:
    name = Server(path).schema
    with pytest.raises(StoreNotFound, match=name):
        DurableEngine(path, create=False)
    with plain(path) as connection:
        connection.execute(f"CREATE SCHEMA {name} CREATE TABLE orders (id text)")
    with pytest.raises(NotADuraStore, match=name):
        DurableEngine(path)


def test_an_upgrade_keeps_the_tasks_and_stops_older_programs(path: str, tmp_path: Path) -> None:
    old = DurableEngine(path)
    old.spawn_task(name="job", params=None)
    scripts, newer = shutil.copytree(schema.SCRIPTS, tmp_path / "scripts"), schema_version.VERSION + 1
    (scripts / "migrations" / f"{newer:04}.sql").write_text(
        "ALTER TABLE tasks ADD COLUMN colour text DEFAULT 'red'"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(schema, "SCRIPTS", scripts)
        patch.setattr(schema_version, "VERSION", newer)
        with pytest.raises(StoreNeedsUpgrade):
            DurableEngine(path, upgrade=False)
        assert DurableEngine(path).upgrade_report
    assert rows(path, "SELECT colour FROM tasks") == [("red",)]
    with pytest.raises(StoreTooNew, match=f"version {newer}"):
        old.claim_task(worker_id="old")
    with pytest.raises(StoreTooNew, match=Server(path).schema):
        DurableEngine(path)


def test_an_upgrade_that_deadlocks_with_a_reader_is_repeated(path: str) -> None:
    restore("store-11dd368-postgres", path)
    with ThreadPoolExecutor(1) as pool, plain(path) as reader:
        reader.execute("BEGIN")
        reader.execute("SET LOCAL deadlock_timeout = '10s'")
        reader.execute("SELECT count(*) FROM checkpoints")
        upgraded = pool.submit(DurableEngine, path, busy_timeout_ms=60_000)
        wait_until(
            lambda: reader.execute(
                "SELECT 1 FROM pg_locks WHERE relation = 'checkpoints'::regclass AND NOT granted"
            ).fetchall()
        )
        with suppress(StoreBusy):  # On a very slow machine, the server ends this transaction instead.
            reader.execute("SELECT count(*) FROM tasks")
        reader.execute("ROLLBACK")
        assert upgraded.result().upgrade_report
        upgraded.result().close()


def test_a_program_without_psycopg_is_told_what_to_install() -> None:
    program = "import sys, dura; sys.modules['psycopg'] = None; dura.DurableEngine('postgresql:///shop')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "[postgres]" in done.stderr.splitlines()[-1]
