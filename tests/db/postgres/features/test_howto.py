"""The commands of the how-to work as they are written: over TCP, with a password, and without a superuser."""

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from cli.program.shop import stock
from docs.support.pages import BIN, DOCS, blocks
from dura import Dura, DurableEngine, StoreError, StoreNeedsUpgrade
from releases.manual.manuals import manuals
from releases.stores.dumps import restore
from support.postgres.server import LocalServer, programs
from support.stores.claims import started
from support.stores.stores import dump

ADDRESS = "postgresql://shop@db.internal/shop"
PAGE, TRANSACTIONS = "docs/howto/postgres.md", "docs/howto/transactions.md"
manual = manuals(PAGE, TRANSACTIONS, "examples/quickstart.py", "examples/two_machines.py")


def block_with(text: str, page: str = "postgres.md") -> str:
    [found] = [block.text for block in blocks(DOCS / "howto" / page) if text in block.text]
    return found


def shell(script: str, folder: Path) -> str:
    environment = {**os.environ, "PATH": f"{BIN}:{programs()}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=folder, env=environment, capture_output=True, text=True, timeout=120, check=False
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def administrator() -> Iterator[psycopg.Connection]:
    """A connection to the database `shop` of a server that stands for db.internal."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = LocalServer(listen_addresses="127.0.0.1", port=port, fsync="off")
    server.settings["hba_file"] = rules = server.folder / "hba.conf"
    rules.write_text("local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n")
    rules.chmod(0o644)
    server.url += f"&port={port}"
    with server, pytest.MonkeyPatch.context() as environment:
        with psycopg.connect(server.url, autocommit=True) as first:
            for statement in block_with("CREATE DATABASE").splitlines():
                first.execute(statement)
            # The administrator of the tests is named like the default schema.
            first.execute("ALTER ROLE dura SET search_path = public")
        passwords = server.folder / "pgpass"
        passwords.write_text(block_with("db.internal:*"))
        passwords.chmod(0o600)
        with psycopg.connect(server.url, dbname="shop", autocommit=True) as connection:
            for name, value in {"PGHOSTADDR": "127.0.0.1", "PGPORT": port, "PGPASSFILE": passwords}.items():
                environment.setenv(name, str(value))
            yield connection


@pytest.fixture
def checkout(manual, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return manual.save_examples(tmp_path_factory.mktemp("checkout")).parent


@pytest.fixture(autouse=True)
def _no_store(administrator: psycopg.Connection) -> None:
    """Remove what a test has left, since it runs once for each manual."""
    administrator.execute("DROP SCHEMA IF EXISTS dura CASCADE")
    tables = "SELECT format('DROP TABLE %I CASCADE', tablename) FROM pg_tables WHERE schemaname = 'public'"
    roles = (
        "SELECT format('DROP OWNED BY %1$I CASCADE; DROP ROLE %1$I', rolname) FROM pg_roles "
        "WHERE rolname IN ('viewer', 'worker')"
    )
    for (statement,) in administrator.execute(f"{tables} UNION ALL {roles}").fetchall():
        administrator.execute(statement)


def test_store_is_moved_backed_up_and_restored(
    manual, tmp_path: Path, administrator: psycopg.Connection
) -> None:
    shop = stock(tmp_path / "shop.db")
    shell(manual.block_with(PAGE, "dura copy") + manual.block_with(PAGE, "--file=shop.dump"), tmp_path)
    before = dump(ADDRESS)
    with closing(DurableEngine(ADDRESS)) as engine:
        engine.cancel_task(shop.waiting)
    assert "is sound" in shell(manual.block_with(PAGE, "--clean"), tmp_path)
    assert dump(ADDRESS) == before

    administrator.execute("DROP SCHEMA dura CASCADE")
    shell(manual.block_with(PAGE, "--clean"), tmp_path)
    with closing(DurableEngine(ADDRESS, create=False)) as engine:
        engine.complete_run(run_id=started(engine, priority=99).run_id, result=1)
        assert sum(engine.task_counts_by_state().values()) == 9


def test_going_back_from_an_upgrade_gives_the_store_of_the_old_release(
    tmp_path: Path, administrator: psycopg.Connection
) -> None:
    restore("store-2.1.0-dev-postgres", f"{ADDRESS}?sslmode=prefer&schema=dura")
    described = f"pg_dump --schema=dura {ADDRESS} | grep -v '^\\\\'"  # without the random keys of psql
    before = shell(described, tmp_path)
    with pytest.raises(StoreNeedsUpgrade):
        _ = Dura(ADDRESS, upgrade=False).engine
    assert "pg_dump" in shell(f"! dura upgrade {ADDRESS} --backup copy.db 2>&1", tmp_path)
    assert "upgraded" in shell(block_with("pg_dump", "upgrade.md"), tmp_path)
    with closing(Dura(ADDRESS, upgrade=False).engine) as engine:
        engine.spawn_task(name="newcomer", params=None)
    shell(block_with("RENAME", "upgrade.md"), tmp_path)
    assert shell(described, tmp_path) == before
    assert "newcomer" in shell(f"dura tasks '{ADDRESS}?schema=dura_upgraded'", tmp_path)
    administrator.execute("DROP SCHEMA dura_upgraded CASCADE")


def test_granted_permissions_are_enough(
    manual, checkout: Path, administrator: psycopg.Connection, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    DurableEngine(ADDRESS).close()
    administrator.execute(manual.block_with(PAGE, "GRANT"))
    monkeypatch.setenv("PGPASSWORD", "choose-one")
    viewer, worker = (ADDRESS.replace("shop@", f"{user}@") for user in ("viewer", "worker"))
    assert "completed" in shell(f"python examples/quickstart.py {worker}; dura status {viewer}", checkout)
    with closing(DurableEngine(viewer)) as engine, pytest.raises(StoreError, match="permission"):
        engine.spawn_task(name="one", params=None)
    with closing(DurableEngine(viewer)) as engine, pytest.raises(StoreError, match="permission"):
        engine.database.pool_lock()
    refused = shell(f"! dura copy {viewer} new.db 2>&1", tmp_path)
    assert "permission" in refused
    assert "not finished" not in refused
    assert list(tmp_path.iterdir()) == []
    assert "PGPASSWORD" in shell(f"! PGPASSWORD=wrong dura status {viewer} 2>&1", tmp_path)

    administrator.execute("CREATE SCHEMA given AUTHORIZATION worker")
    DurableEngine(f"{worker}?schema=given").close()


@pytest.mark.parametrize("first", [0, 2], ids=["spawn", "step"])
def test_program_about_transactions_needs_only_the_address(manual, first: int, tmp_path: Path) -> None:
    program, printed, *_ = manual.blocks(TRANSACTIONS)[first:]
    (tmp_path / "program.py").write_text(program.text.replace("shop.db", ADDRESS))
    assert shell("python program.py", tmp_path) == printed.text


@pytest.mark.crash
def test_one_machine_finishes_the_task_of_another(manual, checkout: Path) -> None:
    assert shell(manual.block_with(PAGE, "two_machines"), checkout).endswith(
        "ord_1: charged on north, shipped from south, attempt 1\n"
    )
