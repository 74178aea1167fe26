"""No statement of the engine reads a whole table or sorts, since its cost must not grow with the store.

The statements are recorded on the engine's connection while it makes all its calls.
"""

import re
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from importlib.resources import files
from itertools import count
from pathlib import Path

import pytest

from dura import Dura, DurableEngine
from support.processes.waiting import wait_until
from support.scenarios.every_call import everything
from support.stores.clocks import ManualClock
from support.stores.stores import file_of, plain, trace

RELEASE_1_3_0 = Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db"

OWN_ROWS = re.compile(
    r"SCAN (CONSTANT ROW|\d+ CONSTANT ROWS|\d+-ROW VALUES CLAUSE|done|found|names|\(subquery-\d+\)|SUBQUERY \d+|(json_each|pick|one) VIRTUAL TABLE INDEX \d+:)$"
)
"""Rows that a statement makes itself: constant ones, one a queue or name of a walk over an index, those of a list that it was
given."""

SORTS_ONE_TASK = re.compile(
    r"(WHERE (task_id|parent_id) = '\w+'.* ORDER BY rowid|ORDER BY one\.key|WHERE t\.task_id = '\w+'\s+ORDER BY r\.attempt"
    r"|dura_items_step WHERE task_id = '\w+'.* AND step_name = .* GROUP BY stream)\s*$"
)
"""Statements that return all outcomes, runs or children of one task in their order, or the streams of one step."""

WITHIN_A_BATCH = re.compile(r"SCAN (batch|t|p)|USE TEMP B-TREE FOR (GROUP|ORDER) BY")
"""What cleanup does with the one batch of tasks that it has read along an index."""


def costs(statement: str, step: str) -> bool:
    """Whether the step's cost grows with the store."""
    step = step.replace("COVERING INDEX runs_", "INDEX runs_")  # Newer versions of SQLite need no row.
    if statement.lstrip().startswith("WITH batch AS") and WITHIN_A_BATCH.fullmatch(step):
        return False
    if "TEMP B-TREE" in step and "ORDER BY head.priority" in statement:
        return False  # It sorts one row for each queue.
    if "TEMP B-TREE" in step:
        return not SORTS_ONE_TASK.search(statement)
    if statement.lstrip().startswith("SELECT count(*)") and step.endswith("USING INDEX runs_running"):
        return False  # There are as many running runs as workers.
    if step == "SCAN l" and statement.lstrip().startswith("WITH RECURSIVE line"):
        return False  # These are the ancestors of a task.
    if re.match("SCAN (dura_definitions|dura_schedules USING INDEX dura_schedules_declared$)", step):
        return False  # These rows are declared in the code.
    if step == "SCAN dura_counts":
        return False  # It grows with the queues and task names, not with the tasks.
    if step.startswith("SCAN dura_queues") and "EXISTS (SELECT 1 FROM dura_queues)" in statement:
        return False  # The first row decides.
    if step in ("SCAN dura_pools", "SCAN dura_stale_runs"):
        return False  # It has the living pools, and at most a hundred others.
    first_row_decides = statement.lstrip().startswith("SELECT EXISTS (") and "USING INDEX" in step
    return "SCAN" in step and not OWN_ROWS.search(step) and not first_row_decides


def executed(engine: DurableEngine, clock: ManualClock) -> list[str]:
    """The different statements that the engine executed, with their values."""
    caught: dict[str, str] = {}

    def note(statement: str) -> None:
        shape = re.sub(r"'[^']*'|\d+", "?", statement)
        if re.match(r"\s*(SELECT|WITH|INSERT|UPDATE|DELETE)\b", statement):
            caught.setdefault(shape, statement)

    trace(engine, note)
    everything(engine, clock)
    trace(engine, None)
    return list(caught.values())


def plan(connection: sqlite3.Connection, statement: str) -> list[str]:
    return [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement}")]


@pytest.mark.parametrize("kind", ["new", "upgraded"])
def test_no_statement_reads_a_whole_table_or_sorts(path: Path, clock: ManualClock, kind: str) -> None:
    if kind == "upgraded":
        shutil.copy(RELEASE_1_3_0, path)
    engine = DurableEngine(path, clock=clock)
    statements = executed(engine, clock)
    engine.close()
    assert len(statements) > 60
    with plain(path) as other:
        costly = {
            re.sub(r"\s+", " ", statement): steps
            for statement in statements
            if (steps := [step for step in plan(other, statement) if costs(statement, step)])
        }
    assert costly == {}


@pytest.mark.parametrize(
    "module",
    [
        "claims/claim_runs",
        "claims/wake_due_runs",
        "claims/expired_leases",
        "claims/claim_by_name",
        "scheduling/concurrency_limits",
        "scheduling/rate_limits",
        "waits/streams",
        "waits/wake_runs",
    ],
)
def test_no_frequent_statement_has_a_limit_that_makes_sqlite_compile_it_again(module: str) -> None:
    """The source is read, because older versions of SQLite would not show the difference."""
    assert not re.findall(r"LIMIT [?:]", files("dura.store").joinpath(f"{module}.py").read_text("utf-8"))


def test_a_pool_restores_the_plans_of_all_connections_after_an_early_analysis(path, tmp_path, clock) -> None:
    with closing(DurableEngine(tmp_path / "busy.db", clock=clock)) as busy:
        statements = executed(busy, clock)

    def costly(connection):
        connection.execute("SELECT 1 FROM tasks").fetchall()  # EXPLAIN does not notice a new schema.
        unique = f" -- {next(readings)}"  # Nor does a cached one.
        return [
            each for each in statements if any(costs(each, step) for step in plan(connection, each + unique))
        ]

    app, readings = Dura(path), count()
    app.task(name="trial")(lambda: None).spawn()
    with closing(app.engine) as engine, plain(path) as own:
        own.executescript("CREATE TABLE orders (number UNIQUE); INSERT INTO orders VALUES (1); ANALYZE")
        assert costly(own)
        with app.workers(1):
            wait_until(lambda: own.execute("SELECT tbl FROM sqlite_stat1").fetchall() == [("orders",)])
            assert costly(own) == engine.database.write(lambda tx: costly(tx.connection)) == []


def test_ranges_of_the_claim_use_the_index_that_was_made_for_them(path: Path, clock: ManualClock) -> None:
    engine = DurableEngine(path, clock=clock)
    statements = executed(engine, clock)
    engine.close()
    with plain(path) as other:
        plans = "\n".join(step for statement in statements for step in plan(other, statement))
    for index, bound in (
        ("runs_running", "claim_expires_at<?"),
        ("runs_running", "claim_expires_at>?"),
        ("runs_sleeping", "available_at<?"),
        ("runs_pending", "queue=? AND priority<?"),
        ("tasks_terminal", "state=? AND terminal_at>? AND terminal_at<?"),
        ("events_emitted", "emitted_at<?"),
        ("waits_event_name", "event_name=? AND rowid>?"),
        ("waits_step", "task_id=?"),
        ("dura_messages_unread", "task_id=? AND topic=?"),
        ("dura_messages_key", "task_id=? AND key=?"),
        ("dura_messages_step", "task_id=? AND step_name=?"),
        ("dura_items_step", "task_id=? AND restarts=? AND step_name=?"),
    ):
        assert re.search(rf"SEARCH \w+ USING (COVERING )?INDEX {index} \({re.escape(bound)}\)", plans), index


@pytest.mark.parametrize("queue", [None, "mail", ["a", "mail"]])
def test_a_claim_reads_no_run_of_a_paused_queue(engine: DurableEngine, queue: str | list[str] | None) -> None:
    engine.pause_queue("mail")
    costs = []
    for more in (10, 3_000):
        engine.spawn_many([{"name": "send", "params": None, "queue": "mail"}] * more)
        costs.append(instructions(engine, lambda: engine.claim_task(worker_id="w", queue=queue)))
    assert costs[1] <= costs[0] + 20


def instructions(engine: DurableEngine, call: Callable[[], object]) -> int:
    """How many instructions of SQLite's virtual machine the reads of a call take."""
    done = count()

    def note() -> int:
        next(done)
        return 0

    file_of(engine).read(lambda connection: connection.set_progress_handler(note, 1))
    call()
    file_of(engine).read(lambda connection: connection.set_progress_handler(None, 1))
    return next(done)
