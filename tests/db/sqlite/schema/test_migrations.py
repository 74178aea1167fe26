"""Numbered migrations, tested with an additional one: from every earlier version, with data, beside older programs."""

import shutil
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from db.sqlite.schema.earlier_formats import take_back
from dura import DurableEngine, StoreNeedsUpgrade, StoreTooNew
from dura.base.clock import system_clock, to_text
from dura.db.sqlite.schema import versions
from dura.db.tables import schema_version
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from faults.damaged_stores.entry_points import EVERYTHING
from support.processes.waiting import wait_until
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.next_release import NEXT, NextRelease
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import dump, plain, rows

pytestmark = pytest.mark.slow

SCRIPT = """
-- A column with a CHECK, a table, an index and a trigger, and a change of what is there.
ALTER TABLE tasks ADD COLUMN colour TEXT NOT NULL DEFAULT 'grey' CHECK (colour != '');
ALTER TABLE runs ADD COLUMN cost INTEGER;
CREATE TABLE schedules (name TEXT PRIMARY KEY, every INTEGER NOT NULL DEFAULT 60) STRICT;
CREATE INDEX tasks_colour ON tasks (colour) WHERE colour != 'grey';
CREATE TRIGGER runs_cost AFTER INSERT ON runs BEGIN UPDATE runs SET cost = 1 WHERE run_id = NEW.run_id; END;
UPDATE tasks SET colour = 'red' WHERE state = 'failed';
"""


@pytest.fixture
def newer(path: Path, tmp_path_factory: pytest.TempPathFactory) -> NextRelease:
    return NextRelease(path, tmp_path_factory.mktemp("newer"), SCRIPT)


def make(path: Path, version: int) -> None:
    """A store of a version, with tasks in every state."""
    if version == 1:
        shutil.copy(RELEASE_1_3_0, path)
        return
    engine = DurableEngine(path, clock=lambda: datetime(2026, 1, 5, 9, tzinfo=UTC))
    engine.complete_run(run_id=started(engine, name="completed", idempotency_key="k").run_id, result=1)
    engine.fail_run(run_id=started(engine, name="failed").run_id, reason={"a": 1}, retryable=False)
    engine.cancel_task(started(engine, name="cancelled").task_id)
    waiting = started(engine, name="waiting")
    engine.await_event(run_id=waiting.run_id, task_id=waiting.task_id, step_name="s", event_name="e")
    engine.spawn_task(name="delayed", params=None, available_after=timedelta(hours=1))
    started(engine, name="running")
    engine.spawn_task(name="pending", params=None)
    engine.close()
    take_back(path, version)


def test_the_migrations_from_2_13_take_linear_time(tmp_path: Path) -> None:
    def instructions(tasks: int) -> int:
        with closing(DurableEngine(path := tmp_path / f"{tasks}.db", synchronous="NORMAL")) as engine:
            for number in range(tasks):
                task = started(engine, max_attempts=1)
                engine.checkpoint(task_id=task.task_id, step_name="s", fn=list, owner_run_id=task.run_id)
                if number % 2:
                    engine.fail_run(run_id=task.run_id, reason={"type": "ValueError"})
                else:
                    engine.await_event(
                        run_id=task.run_id, task_id=task.task_id, step_name="w", event_name="e"
                    )
        take_back(path, 18)
        ticks: list[None] = []
        with plain(path) as connection:
            connection.set_progress_handler(lambda: ticks.append(None), 10)
            connection.execute("BEGIN")
            versions.migrate(connection, 18)
        return len(ticks)

    small, middle, large = map(instructions, (50, 100, 150))
    assert large - middle < 1.1 * (middle - small)


def schema(path: Path) -> dict[str, set[Any]]:
    """Columns, indexes and triggers."""
    with plain(path) as store:
        tables = [row[0] for row in store.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        found = {
            table: {row[1:5] for row in store.execute(f"PRAGMA table_info({table})")} for table in tables
        }
        for kind in ("index", "trigger"):
            found[kind] = set(
                store.execute(
                    "SELECT name, sql FROM sqlite_master WHERE type = ? AND sql IS NOT NULL", (kind,)
                )
            )
        return found


@pytest.mark.parametrize("version", [1, *range(2, NEXT)])
def test_a_store_of_every_version_is_upgraded_with_its_data(
    path: Path, tmp_path: Path, clock: ManualClock, newer: Callable[[], Any], version: int
) -> None:
    make(path, version)
    before = rows(path, "SELECT task_id, task_name, params FROM tasks ORDER BY rowid")
    clock.moment = datetime(2026, 1, 5, 9, 8, tzinfo=UTC)
    with newer():
        engine = DurableEngine(path, clock=clock)
        assert "upgraded the store from" in engine.upgrade_report[0]
        assert engine.check() == ()
        assert rows(path, "SELECT task_id, task_name, params FROM tasks ORDER BY rowid") == before
        assert rows(path, "SELECT DISTINCT state, colour FROM tasks WHERE colour != 'grey'") == [
            ("failed", "red")
        ]
        while (task := engine.claim_task(worker_id="w")) is not None:
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        assert engine.check() == ()
        engine.close()
        assert DurableEngine(path, upgrade=False).upgrade_report == ()
        DurableEngine(tmp_path / "new.db").close()
    assert rows(path, "SELECT value FROM state WHERE namespace = 'dura.schema' AND key = 'version'") == [
        (str(NEXT),)
    ]
    assert rows(path, "PRAGMA user_version") == [(NEXT,)]
    upgraded, new = schema(path), schema(tmp_path / "new.db")
    if version == 1:
        # A new file has an index in the place of the UNIQUE column of 1.3.0.
        assert {name for name, _ in new["index"] - upgraded["index"]} == {"tasks_key"}
        upgraded["index"] = new["index"]
    assert upgraded == new


def test_an_upgrade_happens_whole_or_not_at_all(path: Path, newer: Callable[[], Any]) -> None:
    make(path, 2)
    with plain(path) as other:
        other.execute("CREATE TABLE schedules (a)")
        before = list(other.iterdump())
    with newer(), pytest.raises(Exception, match="schedules"):
        DurableEngine(path)
    with plain(path) as other:
        assert list(other.iterdump()) == before


def test_an_older_store_is_upgraded_only_if_that_is_allowed(path: Path, newer: Callable[[], Any]) -> None:
    make(path, 2)
    before = path.read_bytes()
    with newer(), pytest.raises(StoreNeedsUpgrade, match="an older version of dura"):
        DurableEngine(path, upgrade=False)
    assert path.read_bytes() == before


def test_a_header_that_is_the_applications_stays(path: Path, newer: Callable[[], Any]) -> None:
    with plain(path) as application:
        application.execute("CREATE TABLE users (id)")
        application.execute("PRAGMA user_version=2")
    DurableEngine(path, adopt=True).close()
    with newer():
        assert len(DurableEngine(path).upgrade_report) == 1
    assert rows(path, "PRAGMA user_version") == [(2,)]


def test_an_older_program_that_had_closed_the_store_writes_no_more(
    path: Path, newer: Callable[[], Any]
) -> None:
    """Its lease has expired, and a newer dura upgrades the store and goes on with the work."""
    old = DurableEngine(path)
    task = started(old, lease=0.001)
    old.close()
    wait_until(lambda: rows(path, "SELECT claim_expires_at FROM runs")[0][0] < to_text(system_clock()))
    with newer():
        new = DurableEngine(path)
        assert len(new.upgrade_report) == 1
    before = dump(path)
    for write in (
        lambda: old.checkpoint(task_id=task.task_id, step_name="a", fn=lambda: 1),
        lambda: old.complete_run(run_id=task.run_id, claim_token=task.claim_token),
        lambda: old.claim_task(worker_id="old"),
        lambda: old.spawn_task(name="job", params=None),
        lambda: old.update_state(namespace="n", key="k", fn=lambda _: 1),
        lambda: DurableEngine(path),
    ):
        with pytest.raises(StoreTooNew, match="restart the programs"):
            write()
    assert dump(path) == before
    old.close()
    with newer():
        again = new.claim_task(worker_id="new")
        assert again is not None
        assert (again.task_id, again.attempt) == (task.task_id, 1)
        new.complete_run(run_id=again.run_id, claim_token=again.claim_token)
        assert new.check() == ()
        new.close()


@pytest.mark.parametrize("version", [1, *range(2, NEXT)])
def test_the_monitor_shows_an_older_store_without_changing_it(
    path: Path, newer: Callable[[], Any], version: int
) -> None:
    make(path, version)
    before = path.read_bytes()
    with newer(), Monitor(path) as monitor:
        found = monitor.snapshot(replace(EVERYTHING, tasks=TaskQuery()))
        assert found.tasks is not None
        assert len(found.tasks.tasks) == sum(found.totals().values()) > 5
        assert monitor.snapshot(Want(tasks=TaskQuery(sort="due"))).tasks is not None

        def shown(connection: Any) -> list[Any]:
            return [
                tuple(connection.execute("SELECT DISTINCT colour FROM tasks").fetchone()),
                connection.execute("SELECT count(rowid), count(every) FROM schedules").fetchone()[:],
            ]

        assert monitor._reader.read_as_engine(shown) == [("grey",), (0, 0)]
    assert path.read_bytes() == before


def test_the_version_is_that_of_the_last_migration() -> None:
    numbers = sorted(script.name for script in versions.script_folder().joinpath("migrations").iterdir())
    numbers.remove("descriptions.toml")
    assert numbers == [f"{number:04}.sql" for number in range(2, schema_version.VERSION + 1)]
