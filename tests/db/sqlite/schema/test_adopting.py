"""An application's own database becomes a store only with `adopt=True`, and keeps its tables."""

import itertools
import sqlite3
import sys
import threading
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine, NotADuraStore, StoreError
from dura.cli import main
from dura.db.tables.schema_version import VERSION
from dura.monitor import Monitor
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import plain, rows

LITESTREAM = """
    CREATE TABLE IF NOT EXISTS _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER);
    CREATE TABLE IF NOT EXISTS _litestream_lock (id INTEGER);
    INSERT INTO _litestream_seq VALUES (1, 1);
"""

APPLICATION = """
    CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE);
    CREATE INDEX users_name ON users (name);
    CREATE VIEW names AS SELECT name FROM users;
    CREATE TABLE log (entry TEXT);
    CREATE TRIGGER users_logged AFTER INSERT ON users BEGIN INSERT INTO log VALUES (NEW.name); END;
    INSERT INTO users (name) VALUES ('ana'), ('bö');
"""

SCHEMA = "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name"


def used(path: Path, clock: ManualClock, **options: Any) -> tuple[str, ...]:
    """Open the file, do a bit of everything, and clean up. Returns what opening reported."""
    engine = DurableEngine(path, clock=clock, **options)
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="step", fn=lambda: "ü")
    engine.complete_run(run_id=task.run_id, result=1)
    engine.spawn_task(name="jöb", params=None, queue="ü")
    with Monitor(path, clock=clock) as monitor:
        assert monitor.snapshot().totals() == engine.task_counts_by_state() == {"completed": 1, "pending": 1}
    clock.advance(1)
    assert engine.cleanup(timedelta(0)) == 1
    assert engine.check() == ()
    engine.close()
    return engine.upgrade_report


# --- Litestream -------------------------------------------------------------------------------------------------------


def test_a_file_that_holds_nothing_but_litestreams_tables_becomes_a_store(
    path: Path, clock: ManualClock
) -> None:
    """Litestream makes them in a file that is still empty, and keeps a transaction open, so that it sees every commit."""
    with plain(path) as litestream:
        litestream.execute("PRAGMA journal_mode=WAL")
        litestream.executescript(LITESTREAM)
        with pytest.raises(NotADuraStore, match="empty"):
            DurableEngine(path, create=False)
        with Monitor(path) as monitor, pytest.raises(NotADuraStore, match="has no tables"):
            monitor.snapshot()
        litestream.execute("BEGIN")
        litestream.execute("SELECT count(*) FROM _litestream_seq").fetchall()
        assert used(path, clock) == ()
        litestream.execute("ROLLBACK")
        assert litestream.execute("SELECT * FROM _litestream_seq").fetchall() == [(1, 1)]
        assert litestream.execute("PRAGMA application_id").fetchone() == (0x64757261,)


def test_litestreams_tables_may_come_later(path: Path, clock: ManualClock) -> None:
    DurableEngine(path).close()
    with plain(path) as litestream:
        litestream.executescript(LITESTREAM)
    assert used(path, clock) == ()


# --- an application's own database ------------------------------------------------------------------------------------


@pytest.mark.parametrize(("application_id", "user_version"), [(0, 0), (0, 7), (4711, 0), (4711, 7)])
@pytest.mark.parametrize(
    "made_with",
    [
        "journal_mode=DELETE",
        "journal_mode=WAL",
        pytest.param(
            "journal_mode=PERSIST",
            marks=pytest.mark.posix(reason="on Windows, the application keeps its journal open"),
        ),
        "auto_vacuum=FULL",
    ],
)
def test_an_adopted_database_keeps_what_it_has(
    path: Path, clock: ManualClock, made_with: str, application_id: int, user_version: int
) -> None:
    with plain(path) as application:
        application.execute(f"PRAGMA {made_with}")
        application.executescript(APPLICATION)
        application.execute(f"PRAGMA application_id={application_id}")
        application.execute(f"PRAGMA user_version={user_version}")
        schema = application.execute(SCHEMA).fetchall()
        with pytest.raises(NotADuraStore, match=r"adopt=True"):
            DurableEngine(path)
        assert application.execute(SCHEMA).fetchall() == schema
        (report,) = used(path, clock, adopt=True, create=False)
        assert "added dura's tables" in report
        assert set(schema) <= set(application.execute(SCHEMA).fetchall())
        assert application.execute("SELECT * FROM users").fetchall() == [(1, "ana"), (2, "bö")]
        assert application.execute("SELECT * FROM log").fetchall() == [("ana",), ("bö",)]
        assert application.execute("PRAGMA journal_mode").fetchone() == ("wal",)
        assert application.execute("PRAGMA application_id").fetchone() == (application_id,)
        assert application.execute("PRAGMA user_version").fetchone() == (user_version,)
        application.execute("PRAGMA user_version=99")  # its next migration
    for options in ({}, {"adopt": True}):
        engine = DurableEngine(path, **options)  # type: ignore[arg-type]
        assert engine.upgrade_report == ()
        engine.close()


@pytest.mark.skipif(sys.platform != "win32", reason="only there a connection keeps its journal open")
def test_a_database_whose_journal_is_kept_open_is_adopted_once_that_is_closed(path: Path) -> None:
    with plain(path) as application:
        application.execute("PRAGMA journal_mode=PERSIST")
        application.executescript(APPLICATION)
        with pytest.raises(StoreError, match="Close the other connections"):
            DurableEngine(path, adopt=True)
    DurableEngine(path, adopt=True).close()
    with plain(path) as application:
        assert application.execute("SELECT count(*) FROM users").fetchone() == (2,)


def test_an_application_may_number_the_store_that_it_has_put_its_tables_into(path: Path) -> None:
    DurableEngine(path).close()
    with plain(path) as application:
        application.executescript(APPLICATION)
        application.execute("PRAGMA user_version=99")
    engine = DurableEngine(path)
    assert engine.check() == ()
    engine.close()


def test_of_several_that_adopt_at_once_one_does(path: Path) -> None:
    with plain(path) as application:
        application.executescript(APPLICATION)
    together, reports = threading.Barrier(4, timeout=60), list[tuple[str, ...]]()

    def adopt() -> None:
        together.wait()
        engine = DurableEngine(path, adopt=True)
        engine.spawn_task(name="job", params=None)
        reports.append(engine.upgrade_report)
        engine.close()

    threads = [threading.Thread(target=adopt) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(map(len, reports)) == [0, 0, 0, 1]
    assert rows(path, "SELECT count(*) FROM tasks") == [(4,)]


@pytest.mark.slow
def test_every_name_that_a_store_needs_is_refused_whatever_has_it(tmp_path: Path) -> None:
    with closing(DurableEngine(tmp_path / "model.db")):
        names = [
            name
            for (name,) in rows(tmp_path / "model.db", "SELECT name FROM sqlite_master ORDER BY name")
            if not name.startswith("sqlite_")
        ]
    things = {
        "table": "CREATE TABLE {} (id)",
        "view": "CREATE VIEW {} AS SELECT 1",
        "index": "CREATE INDEX {} ON users (id)",
        "trigger": "CREATE TRIGGER {} AFTER INSERT ON users BEGIN SELECT 1; END",
    }
    for number, (name, (kind, make)) in enumerate(itertools.product(names, things.items())):
        path, written = tmp_path / f"{number}.db", name.upper() if number % 2 else name
        with plain(path) as application:
            application.execute("CREATE TABLE users (id)")
            application.execute(make.format(written))
        before = path.read_bytes()
        with pytest.raises(NotADuraStore, match=f"{kind} '{written}'"):
            DurableEngine(path, adopt=True)
        assert path.read_bytes() == before


def test_only_what_is_a_database_can_be_adopted(path: Path) -> None:
    path.write_bytes(b"not a database" * 500)
    with pytest.raises(NotADuraStore):
        DurableEngine(path, adopt=True)
    assert path.read_bytes() == b"not a database" * 500
    path.unlink()
    engine = DurableEngine(path, adopt=True)
    with sqlite3.connect(path) as other:
        assert other.execute("PRAGMA user_version").fetchone() == (VERSION,)
    other.close()
    engine.close()


@pytest.mark.parametrize(
    "script", [APPLICATION, "CREATE TABLE gone (x); DROP TABLE gone"], ids=["tables", "none"]
)
def test_a_database_in_utf_16_is_refused_and_left_alone(path: Path, script: str) -> None:
    with plain(path) as application:
        application.executescript(f"PRAGMA encoding='UTF-16'; {script}")
    before = path.read_bytes()
    with pytest.raises(NotADuraStore, match="UTF-16"):
        DurableEngine(path, adopt=True)
    assert path.read_bytes() == before


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize(
    "script",
    [
        'CREATE TABLE "my ""orders" (day); CREATE INDEX by_day ON "my ""orders" (own(day))',
        'CREATE TABLE "my ""orders" (day COLLATE own UNIQUE)',
    ],
    ids=["function", "collation"],
)
def test_a_check_names_the_table_that_needs_the_applications_code_and_checks_the_others(
    path: Path, capsys: pytest.CaptureFixture[str], script: str, is_open: bool
) -> None:
    with plain(path) as application:
        application.create_function("own", 1, str, deterministic=True)
        application.create_collation("own", lambda *_: 0)
        application.executescript(f"""{script}; INSERT INTO "my ""orders" VALUES ('monday')""")
    with closing(DurableEngine(path, adopt=True)) as engine:
        engine.spawn_task(name="job", params=None)
        if not is_open:
            engine.close()
        assert main(["check", str(path)]) == 0
    assert """the table 'my "orders' was not checked""" in capsys.readouterr().out
    if main(["upgrade", str(path), "--compact"]):  # SQLite can copy some of these tables without the code.
        assert "only the application defines" in capsys.readouterr().err
    with plain(path) as application:
        application.executescript(  # The index no longer matches its table.
            "CREATE INDEX odd ON runs (run_id); PRAGMA writable_schema=ON;"
            "UPDATE sqlite_master SET sql = 'CREATE INDEX odd ON runs (queue)' WHERE name = 'odd'"
        )
    assert main(["check", str(path)]) == 1
    assert "broken: SQLite's integrity check passes" in capsys.readouterr().out
