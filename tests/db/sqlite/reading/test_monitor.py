"""The monitor leaves a file as it was, holds no lock on it, and reads foreign, old and damaged files."""

import hashlib
import shutil
import sqlite3
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine
from dura.db.sqlite.monitor_reader import FileReadTransaction
from dura.db.sqlite.read_only_connection import Reader
from dura.errors import NotADuraStore
from dura.monitor import Monitor
from dura.monitor.lists.tasks.filter_and_page import task_page
from dura.monitor.snapshot import Memory
from dura.records import StoreFile, TaskPage, TaskQuery, Want
from dura_tui.settings.view_registry import VIEWS
from dura_tui.views.panes import make_view
from monitor.format import verdict_lines
from monitor.lists import monitored
from monitor.lists.monitored import EVERYTHING, MANY, park
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import Address, plain
from tui.support.harness import fill
from tui.support.stored import found

STATEMENTS, OF_LARGER_VIEWS = 40, {"overview": 219, "leases": 58, "workers": 58}
"""That a look at a view may ask; the overview counts two outcomes in each of sixty buckets of time, and judges
three minutes of a store in which no pool records. Leases also finds out which steps hang, which leases are renewed,
which workers are still in a run that they have lost, and what their tasks are called. It also reads the
steps of the runs that expire first, and the tasks for which running ones wait."""

# Fixtures of the shared tests.
look = verdict_lines.look
monitor = monitored.monitor
large = monitored.large


def test_look_that_fails_half_way_holds_nothing(engine: DurableEngine, monitor: Monitor, path: Path) -> None:
    engine.spawn_task(name="job", params=None)
    with pytest.raises(ValueError, match="sort must be one of"):
        monitor.snapshot(Want(tasks=TaskQuery(sort="sideways")))
    with plain(path) as connection:
        assert connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone() == (0, 0, 0)
    assert monitor.snapshot().totals() == {"pending": 1}


def test_monitor_leaves_a_closed_store_as_it_was(path: Path, clock: ManualClock) -> None:
    engine = DurableEngine(path, clock=clock)
    engine.spawn_task(name="job", params=None)
    engine.close()
    before = hashlib.sha256(path.read_bytes()).digest()
    with Monitor(path, clock=clock) as monitor:
        assert monitor.snapshot(EVERYTHING).file.reading == "still"
        assert [file.name for file in path.parent.iterdir()] == [path.name]
    assert [file.name for file in path.parent.iterdir()] == [path.name]
    assert hashlib.sha256(path.read_bytes()).digest() == before


def test_path_may_be_relative_and_stays_the_same_file(
    path: Path, engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(path.parent)
    with Monitor(path.name) as monitor:
        monkeypatch.chdir("/")
        assert monitor.snapshot().file.path == str(path)


def test_other_sqlite_file_is_told_by_what_it_lacks(path: Path) -> None:
    with plain(path) as connection:
        connection.execute("CREATE TABLE tasks (id INTEGER PRIMARY KEY)")
    with pytest.raises(NotADuraStore, match=r"store\.db.*no such column: task_id"):
        Monitor(path).snapshot()


def test_empty_file_is_not_a_store_until_it_is_one(path: Path, clock: ManualClock) -> None:
    path.touch()
    with Monitor(path) as monitor:
        with pytest.raises(NotADuraStore, match="has no tables"):
            monitor.snapshot()
        engine = DurableEngine(path, clock=clock)
        assert monitor.snapshot().counts == ()
        engine.close()


def test_store_inside_an_applications_database_is_read(path: Path, clock: ManualClock) -> None:
    with plain(path) as connection:
        connection.execute("PRAGMA user_version=57")
        connection.execute("CREATE TABLE customers (id INTEGER PRIMARY KEY)")
        for statement in make_tables():
            connection.execute(statement)
    with Monitor(path) as monitor:
        assert monitor.snapshot(EVERYTHING).file.origin == "1.3.0"


def make_tables() -> list[str]:
    with sqlite3.connect(f"file:{RELEASE_1_3_0}?immutable=1", uri=True) as connection:
        found = [row[0] for row in connection.execute("SELECT sql FROM sqlite_master WHERE sql IS NOT NULL")]
    connection.close()
    return found


def test_odd_data_crashes_no_look(path: Path, clock: ManualClock) -> None:
    engine = DurableEngine(path, clock=clock)
    waiting = started(engine, name="waits")
    park(engine, waiting, "approved", timeout=50)
    held = started(engine, name="held", steps=["a", "b"])
    engine.checkpoint(task_id=held.task_id, step_name="a", fn=lambda: 1)
    failing = started(engine, name="fails", max_attempts=1)
    engine.fail_run(run_id=failing.run_id, reason={"type": "Oops"}, claim_token=failing.claim_token)
    engine.emit_event(event_name="other", payload=1)
    engine.set_state(namespace="poller", key="k", value=1)
    engine.close()
    with plain(path) as connection:
        connection.execute("PRAGMA ignore_check_constraints=1")
        for statement in (
            "UPDATE tasks SET enqueue_at = 'yesterday', first_started_at = '', steps = '{', retry_strategy = '['",
            "UPDATE tasks SET params = CAST(x'ff22' AS TEXT), terminal_at = '2026-13-45' WHERE task_name = 'fails'",
            "UPDATE runs SET failure_reason = 'not json' WHERE state = 'failed'",
            "UPDATE runs SET failed_at = NULL WHERE state = 'failed'",
            "UPDATE runs SET claim_expires_at = NULL, started_at = '2026-01-01 00:00', claimed_by = NULL WHERE state = 'running'",
            "UPDATE runs SET available_at = 'soon', sleep_cause = NULL WHERE state = 'sleeping'",
            "UPDATE waits SET timeout_at = '0000'",
            "UPDATE events SET emitted_at = '24:00', payload = '{'",
            "UPDATE checkpoints SET updated_at = 'x'",
            "UPDATE state SET updated_at = '' WHERE namespace = 'poller'",
        ):
            assert connection.execute(statement).rowcount > 0, statement
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(EVERYTHING)
        assert snapshot.leases[0].expires_at is None
        assert snapshot.leases[0].worker_id == ""
        assert snapshot.sleepers[0].due_at is None
        assert snapshot.events[0].emitted_at is None
        assert snapshot.state[0].updated_at is None
        assert snapshot.tasks is not None
        assert {task.enqueued_at for task in snapshot.tasks.tasks} == {None}
        assert {task.error for task in snapshot.tasks.tasks} == {None, "not json"}
        for sort in ("newest", "oldest", "due", "priority", "attempts", "name"):
            for state in (None, "running", "sleeping", "failed"):
                monitor.snapshot(Want(tasks=TaskQuery(sort=sort, state=state)))
        for task in (waiting, held, failing):
            detail = monitor.snapshot(Want(task_id=task.task_id)).task
            assert detail is not None
            assert all(checkpoint.finished_at is None for checkpoint in detail.checkpoints)


class Impatient(FileReadTransaction):
    """A look whose time is over after a few thousand of SQLite's instructions."""

    _asked = 0

    def restart_clock(self) -> None:
        self._asked = 0
        super().restart_clock()

    def _out_of_time(self) -> bool:
        self._asked += 1
        return self._asked > 10


def look_briefly(path: Address, now: datetime, query: TaskQuery) -> TaskPage:
    def view(connection: Any, source: StoreFile) -> TaskPage:
        with closing(Impatient(connection, source, now)) as look:
            return task_page(look, query, Memory())

    with closing(Reader(str(path))) as reader:
        return reader.read(view)


def test_search_that_runs_out_of_time_goes_on_with_the_next_page(large: Path, clock: ManualClock) -> None:
    found = look_briefly(large, clock(), TaskQuery(name="needle"))
    assert (found.tasks, found.truncated) == ((), True)
    pages = 1
    while not found.tasks:
        assert found.next_page is not None
        found = look_briefly(large, clock(), TaskQuery(name="needle", after=found.next_page))
        pages += 1
    assert [task.name for task in found.tasks] == ["needle"]
    assert 2 < pages < MANY / 256


def test_a_look_costs_few_statements_and_one_when_nothing_changed(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = DurableEngine(path)
    fill(engine)
    asked: list[str] = []
    connect = sqlite3.connect

    def traced(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*arguments, **options)
        connection.set_trace_callback(asked.append)
        return connection

    monkeypatch.setattr(sqlite3, "connect", traced)
    for name in VIEWS:
        with Monitor(path) as looking:
            looking.snapshot()
            asked.clear()
            looking.snapshot(make_view(name).want())
            assert len(asked) <= OF_LARGER_VIEWS.get(name, STATEMENTS), name
            asked.clear()
            assert not looking.changed()
            assert asked == ["PRAGMA data_version"]
    engine.close()


def test_a_file_of_1_3_0_is_one_queue(tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "old.db"
    shutil.copyfile(RELEASE_1_3_0, path)
    assert list(found(path, clock)) == ["default"]
