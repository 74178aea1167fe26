"""The monitor's queries read ranges of indexes, never whole tables.

Every statement of a snapshot is recorded and explained. In stores of the newest version, the common lists need no sorting either.
"""

import re
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from db.sqlite.reading.query_plans import Plans, plans, scans, wanted
from dura import DurableEngine, WorkflowSuspended
from dura.db.read_transaction import ReadTransaction
from dura.monitor.lists.tasks.filter_and_page import find_tasks
from dura.monitor.snapshot import Memory, snapshot
from dura.records import TaskQuery, Want
from support.scenarios import stalled
from support.scenarios.every_view import BEFORE_ACTING, COMMON_LISTS, EVERY_FIELD, OTHER_LISTS, OVERVIEW
from support.stores.claims import started
from support.stores.clocks import ManualClock

FIXTURE = Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db"


def listed(query: TaskQuery) -> Callable[[ReadTransaction], object]:
    """The first page of a list and the one after it."""

    def view(look: ReadTransaction) -> None:
        page = snapshot(look, Want(tasks=query), Memory()).tasks
        assert page is not None
        if page.next_page is not None:
            following = replace(query, limit=1, after=page.next_page)
            snapshot(look, Want(tasks=following), Memory())

    return view


def sorts(found: Plans) -> list[str]:
    """Steps that sort, but for the attempts of one task on an upgraded file, which has no index on their order, and for the latest rows
    that a subquery has read, which are grouped."""
    return [
        line
        for lines in found.values()
        for line in lines
        if "TEMP B-TREE" in line
        and not any("USING INDEX runs_task_id (task_id=?)" in step for step in lines)
        and not (
            line.endswith("FOR GROUP BY")
            and any(step.startswith(("SCAN (subquery", "SCAN latest")) for step in lines)
        )
    ]


@pytest.fixture
def ours(path: Path, clock: ManualClock) -> Path:
    """A store of ours with two tasks in every state."""
    engine = DurableEngine(path, clock=clock)
    for _ in range(2):
        done = started(engine)
        engine.complete_run(run_id=done.run_id, claim_token=done.claim_token)
        failed = started(engine, max_attempts=1)
        engine.fail_run(run_id=failed.run_id, reason={}, claim_token=failed.claim_token)
        started(engine)
        engine.spawn_task(name="job", params=None, available_after=timedelta(seconds=60))
        waits = started(engine)
        with suppress(WorkflowSuspended):
            engine.wait_for_event(
                run_id=waits.run_id,
                task_id=waits.task_id,
                step_name="s",
                event_name="e",
                claim_token=waits.claim_token,
            )
    for _ in range(2):
        engine.spawn_task(name="job", params=None)
        engine.spawn_task(name="job", params=None, queue="mail")
    engine.close()
    return path


@pytest.fixture
def upgraded(path: Path, clock: ManualClock) -> Path:
    shutil.copyfile(FIXTURE, path)
    DurableEngine(path, clock=clock).close()
    return path


@pytest.fixture(params=["ours", "upgraded"])
def store(request: pytest.FixtureRequest) -> Path:
    made: Path = request.getfixturevalue(request.param)
    return made


def test_overview_reads_ranges_of_indexes_in_their_order(store: Path, clock: ManualClock) -> None:
    found = plans(store, clock, wanted(OVERVIEW))
    assert len(found) > 10
    assert scans(found) == []
    assert sorts(found) == []


def test_common_lists_are_ranges_of_indexes_in_their_order(store: Path, clock: ManualClock) -> None:
    for query in COMMON_LISTS:
        found = plans(store, clock, listed(query))
        assert scans(found) == [], query
        assert sorts(found) == [], query


def test_a_filter_changes_no_way_through_the_store(store: Path, clock: ManualClock) -> None:
    """What is filtered by is looked up task by task: the walk, its order and its indexes are those without a filter."""
    for query in COMMON_LISTS:
        found = plans(store, clock, listed(replace(query, where=EVERY_FIELD)))
        assert scans(found) == [], query
        assert sorts(found) == [], query
    found = plans(store, clock, wanted(replace(OVERVIEW, where=EVERY_FIELD)))
    assert scans(found) == []
    assert sorts(found) == []


def test_other_lists_walk_through_no_whole_table(store: Path, clock: ManualClock) -> None:
    for query in OTHER_LISTS:
        assert scans(plans(store, clock, listed(query))) == [], query
    assert scans(plans(store, clock, wanted(BEFORE_ACTING))) == []


def test_awaited_events_and_a_task_walk_through_no_whole_table(store: Path, clock: ManualClock) -> None:
    with sqlite3.connect(store) as connection:
        task_id = connection.execute("SELECT task_id FROM waits").fetchone()[0]
    connection.close()
    assert scans(plans(store, clock, wanted(Want(awaited=5, event="approved", task_id=task_id)))) == []


def test_attempts_of_steps_are_found_by_their_task(
    engine: DurableEngine, path: Path, clock: ManualClock
) -> None:
    want = Want(task_id=stalled.throttled(engine), sleepers=5, retrying=True)
    found = plans(path, clock, wanted(want))
    assert any("dura_calls" in sql for sql in found)
    assert scans(found) == []


def test_steps_are_counted_without_reading_their_rows(store: Path, clock: ManualClock) -> None:
    found = plans(store, clock, listed(TaskQuery(sort="progress")))
    counts = [
        line
        for lines in found.values()
        for line in lines
        if line.startswith("SEARCH c ") and "checkpoint_name" not in line
    ]
    assert counts
    assert all("COVERING INDEX" in line for line in counts)


def test_waits_of_a_run_are_found_by_the_run(store: Path, clock: ManualClock) -> None:
    """An event may have very many waiters, a run has a few waits."""
    found = plans(store, clock, wanted(Want(sleepers=5, approvals=5)))
    lookups = [line for lines in found.values() for line in lines if re.match("SEARCH w ", line)]
    assert len(lookups) >= 2
    assert all("run_id=?" in line for line in lookups)


def test_finding_a_task_reads_the_ids_alone(store: Path, clock: ManualClock) -> None:
    found = plans(store, clock, lambda look: find_tasks(look, "ab", 5, Memory()))
    (by_part,) = (lines for sql, lines in found.items() if "instr(task_id" in sql)
    assert by_part == ["SEARCH tasks USING COVERING INDEX sqlite_autoindex_tasks_1 (task_id>?)"]
