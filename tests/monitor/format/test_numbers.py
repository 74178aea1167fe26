"""Every number in the lists, and in the lines above them, equals what plain SQL counts, even during a storm of failures.

If a list only reads the latest rows, its number is a lower bound and is marked as one.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine
from dura.base.clock import to_text
from dura.base.states import State
from dura.db.tables import task_counters
from dura.monitor import Monitor
from dura.monitor.format.format_values import compact
from dura.monitor.format.table import CellContext, Table
from dura.monitor.lists.store.queues import QUEUES
from dura.monitor.lists.store.workers import WORKERS
from dura.monitor.lists.tasks.failures import FAILURE_GROUPS
from dura.records import Condition, Want
from dura.records.monitor.queries import Period

NOW = datetime(2026, 1, 1, 12, 30, tzinfo=UTC)

_ALL_IS_READ = 1_000
"""Up to this many tasks, no list is cut short."""

_FILL = """
    CREATE TEMP TABLE made AS
    WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n < :size - 1)
    SELECT n, printf('%032x', n) AS task_id, printf('%032x', n + 1000000000) AS run_id,
           'job_' || (n % 7) AS name, CASE WHEN n % 7 < 4 THEN 'imports' ELSE 'mail' END AS queue,
           CASE WHEN n % 100 < 50 THEN 'completed' WHEN n % 100 < 85 THEN 'failed' WHEN n % 100 < 88 THEN 'cancelled'
                WHEN n % 100 < 94 THEN 'pending' WHEN n % 100 < 98 THEN 'sleeping' ELSE 'running' END AS state,
           -- Most failures fall into the last minutes, and some hours ago there was another storm.
           strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, printf('-%d seconds', CASE
               WHEN n % 100 < 50 THEN 7 + n % 80000 WHEN n % 3 THEN 5 + n % 500 ELSE 20000 + n % 900 END)) AS at
    FROM numbers;
"""

_TASKS = """
    INSERT INTO tasks (task_id, task_name, queue, params, state, attempts, enqueue_at, last_attempt_run, completed_payload,
                       terminal_at)
    SELECT task_id, name, queue, '{}', state, 1 + (n % 10 = 0), at, run_id, CASE state WHEN 'completed' THEN 'null' END,
           CASE WHEN state IN ('completed', 'failed', 'cancelled') THEN at END
    FROM made
"""

_RUNS = """
    INSERT INTO runs (run_id, task_id, attempt, state, claimed_by, claim_expires_at, claim_token, available_at, started_at,
                      wake_event, sleep_cause, completed_at, failed_at, result, failure_reason, queue)
    SELECT run_id, task_id, 1 + (n % 10 = 0), state, CASE WHEN state NOT IN ('pending', 'sleeping') THEN 'w' || (n % 3) END,
           CASE state WHEN 'running' THEN :soon END, n + 1, CASE state WHEN 'sleeping' THEN :soon ELSE at END, at,
           CASE WHEN state = 'sleeping' AND n % 2 THEN 'approved:' || (n / 100 % 5) END,
           CASE state WHEN 'sleeping' THEN CASE WHEN n % 2 THEN 'event' ELSE 'backoff' END END,
           CASE state WHEN 'completed' THEN at END, CASE state WHEN 'failed' THEN at END,
           CASE state WHEN 'completed' THEN 'null' END,
           CASE state WHEN 'failed' THEN json_object('type', CASE n % 4 WHEN 0 THEN 'TimeoutError' ELSE 'KeyError' END,
                                                     'message', 'row ' || n) END, queue
    FROM made
"""

_RETRIED = """
    INSERT INTO runs (run_id, task_id, attempt, state, claimed_by, claim_token, available_at, started_at, failed_at,
                      failure_reason, queue)
    SELECT printf('%032x', n + 2000000000), task_id, 1, 'failed', 'w0', 1, at, at, at, '{"type": "OSError"}', queue
    FROM made WHERE n % 10 = 0
"""

_WAITS = """
    INSERT INTO waits (run_id, step_name, task_id, event_name)
    SELECT run_id, 'approval', task_id, 'approved:' || (n / 100 % 5) FROM made WHERE state = 'sleeping' AND n % 2
"""


class Store:
    """A store after a storm of failures, and what plain SQL says of it."""

    def __init__(self, path: Path, size: int) -> None:
        self.size = size
        DurableEngine(path, clock=lambda: NOW).close()
        self.connection = sqlite3.connect(path, isolation_level=None)
        self.connection.execute("PRAGMA synchronous = OFF")
        self.connection.execute("BEGIN")
        soon = to_text(NOW + timedelta(seconds=90))
        indexes = self.connection.execute(
            "SELECT name, sql FROM sqlite_master WHERE type = 'index' AND sql NOT NULL"
        ).fetchall()
        for name, _ in indexes:
            self.connection.execute(
                f"DROP INDEX {name}"
            )  # Made again below, which is quicker than to keep them.
        for statement in (_FILL, _TASKS, _RUNS, _RETRIED, _WAITS):
            self.connection.execute(
                statement, {"size": size, "now": NOW.strftime("%Y-%m-%d %H:%M:%S"), "soon": soon}
            )
        self.connection.execute(
            "UPDATE runs SET error_type = json_extract(failure_reason, '$.type') WHERE state = 'failed'"
        )
        for _, index in indexes:
            self.connection.execute(index)
        self.connection.execute("COMMIT")
        with closing(DurableEngine(path, clock=lambda: NOW)) as engine:
            engine.database.write(task_counters.rebuild)
            if size <= _ALL_IS_READ:
                assert engine.check() == ()
        self.monitor = Monitor(path, clock=lambda: NOW)

    def count(self, what: str, *values: object) -> int:
        return int(self.connection.execute(f"SELECT count(*) FROM {what}", values).fetchone()[0])

    def group(self, what: str, *values: object) -> dict[str, int]:
        """How many rows there are of each value of an expression."""
        return dict(
            self.connection.execute(
                f"SELECT {what.replace(' FROM', ', count(*) FROM', 1)} GROUP BY 1", values
            )
        )

    def shows(self, table: Table[Any], *columns: str, **want: Any) -> dict[str, tuple[str, ...]]:
        """What a list shows in these columns, named as for `--sort` or else by label, by the keys of its rows."""
        snapshot = self.monitor.snapshot(Want(**want))
        context = CellContext(snapshot)
        places = [[column.sort or column.label for column in table.columns].index(name) for name in columns]
        rows = {table.key(record): table.cells(record, context) for record in table.records(snapshot)}
        return {
            key: tuple("".join(part for part, _ in cells[place]) for place in places)
            for key, cells in rows.items()
        }

    def agrees(self, shown: str, count: int) -> bool:
        """Whether a number is that of the store. In a large store it may be a lower bound, if it says so."""
        number = shown.removeprefix("≥")
        if number == shown:
            return shown == compact(count)
        return self.size > _ALL_IS_READ and float(number.replace("k", "e3")) <= count


@pytest.fixture(scope="module", params=[_ALL_IS_READ, 100_000])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    made = Store(tmp_path_factory.mktemp("storm") / "store.db", request.param)
    yield made
    made.monitor.close()
    made.connection.close()


def ago(seconds: float) -> str:
    return to_text(NOW - timedelta(seconds=seconds))


def test_tasks_are_counted_by_queue_name_and_state(store: Store) -> None:
    counted = store.connection.execute("SELECT queue, task_name, state, count(*) FROM tasks GROUP BY 1, 2, 3")
    snapshot = store.monitor.snapshot()
    assert {(row.queue, row.name, row.state, row.count) for row in snapshot.counts} == set(counted)
    assert snapshot.counts_exact
    assert sum(snapshot.totals().values()) == store.size


def test_what_is_ready_and_what_waits_is_counted(store: Store) -> None:
    snapshot = store.monitor.snapshot(Want(waiting=True))
    assert snapshot.ready == store.count("runs WHERE state = 'pending'")
    waiting = store.count("runs WHERE state = 'sleeping' AND sleep_cause = 'event'")
    assert snapshot.waiting is not None
    assert snapshot.waiting == waiting or (snapshot.waiting_capped and snapshot.waiting < waiting)
    (oldest,) = store.connection.execute(
        "SELECT min(available_at) FROM runs WHERE state = 'pending'"
    ).fetchone()
    assert snapshot.oldest_due is not None
    assert to_text(snapshot.oldest_due) == oldest


@pytest.mark.parametrize(("period", "seconds"), [("10m", 600), ("1h", 3_600)])
def test_the_charts_add_up_to_what_ended(store: Store, period: Period, seconds: int) -> None:
    found = store.monitor.snapshot(Want(throughput=True, period=period)).throughput
    assert found is not None
    since = ago(seconds)
    assert sum(map(int, map(str, found.completed))) == store.count(
        "tasks WHERE state = 'completed' AND terminal_at > ?", since
    )
    assert sum(map(int, map(str, found.failed))) == store.count("runs WHERE failed_at > ?", since)


def test_failures_are_counted_by_error(store: Store) -> None:
    shown = store.shows(FAILURE_GROUPS, "failed", "attempts", failure_groups="error")
    assert shown.keys() == {"KeyError", "TimeoutError", "OSError"}
    attempts = store.group("json_extract(failure_reason, '$.type') FROM runs WHERE state = 'failed'")
    tasks = store.group(
        "json_extract(failure_reason, '$.type') FROM tasks t CROSS JOIN runs r ON r.run_id = t.last_attempt_run "
        "WHERE t.state = 'failed'"
    )
    retrying = store.group(
        "json_extract(failure_reason, '$.type') FROM tasks t CROSS JOIN runs r ON r.task_id = t.task_id "
        "WHERE r.attempt = t.attempts - 1 AND r.state = 'failed' AND t.terminal_at IS NULL"
    )
    for error, (failed, tried) in shown.items():
        if failed.startswith("↻"):
            count = int(failed.lstrip("↻ ≥"))
            assert error not in tasks
            assert count <= retrying[error] if "≥" in failed else count == retrying[error]
        elif failed == "past":
            assert error not in {*tasks, *retrying}
        else:
            assert store.agrees(failed, tasks.get(error, 0)), error
        assert store.agrees(tried, attempts[error]), error


def test_queues_count_their_tasks(store: Store) -> None:
    def shown_count(number: int) -> str:
        return compact(number) if number else "·"

    shown = store.shows(QUEUES, "ready", *State, queues=True)
    assert shown.keys() == {"imports", "mail"}
    tasks = store.group("queue || state FROM tasks")
    for queue, (ready, *by_state) in shown.items():
        assert by_state == [shown_count(tasks[queue + state]) for state in State]
        assert ready == shown_count(tasks[queue + State.PENDING])


def test_workers_count_what_they_hold_and_did(store: Store) -> None:
    shown = store.shows(WORKERS, "HOLDS", "DONE/H", "FAILED/H", workers=True)
    assert shown.keys() == {"w0", "w1", "w2"}
    counted = store.group(
        "claimed_by || state FROM runs WHERE state = 'running' OR completed_at >= ?1 OR failed_at >= ?1",
        ago(3_600),
    )
    for worker, numbers in shown.items():
        for state, number in zip(("running", "completed", "failed"), numbers, strict=True):
            assert store.agrees(number, counted[worker + state]), (worker, state)


def test_events_count_the_runs_that_wait(store: Store) -> None:
    awaited = store.monitor.snapshot(Want(awaited=10)).awaited
    assert {event.event_name for event in awaited} == {
        "approved:1",
        "approved:3",
        "approved:0",
        "approved:2",
        "approved:4",
    }
    for event in awaited:
        waiting = store.count("waits WHERE event_name = ?", event.event_name)
        assert event.waiter_count == waiting
        assert not event.capped


def test_namespaces_count_their_keys(store: Store) -> None:
    for row in store.monitor.snapshot(Want(namespaces=True)).namespaces:
        assert row.keys == store.count("state WHERE namespace = ?", row.namespace)


def test_an_action_on_all_that_match_says_how_many_there_are(store: Store) -> None:
    matching = (Condition(field="state", values=("failed",)), Condition(field="queue", values=("mail",)))
    snapshot = store.monitor.snapshot(Want(matching=matching))
    count = store.count("tasks WHERE state = 'failed' AND queue = 'mail'")
    assert snapshot.matching is not None
    assert snapshot.matching == count or (snapshot.matching_capped and snapshot.matching < count)
