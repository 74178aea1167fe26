"""Cleanup does not read a parent's row once for each child, since SQLite has to read through its params to do so."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from dura import Context, Dura
from dura.base.clock import FOREVER
from dura.store.maintenance import delete_expired, erase_tasks
from dura.store.maintenance.retention import Cutoffs
from dura.testing import Sandbox
from support.stores.stores import plain

CHILDREN = 30


def note_reads(connection: sqlite3.Connection, reads: list[str]) -> None:
    """Let each read of a task's state or spawn time append the task's id, by making these columns computed ones."""

    def noted(task_id: str, value: str) -> str:
        reads.append(task_id)
        return value

    connection.create_function("noted", 2, noted, deterministic=True)
    connection.execute("PRAGMA trusted_schema = ON")
    (index,) = connection.execute("SELECT sql FROM sqlite_master WHERE name = 'tasks_terminal'").fetchone()
    for column in ("state", "enqueue_at"):
        connection.execute(f"ALTER TABLE tasks RENAME COLUMN {column} TO stored_{column}")
        connection.execute(f"ALTER TABLE tasks ADD COLUMN {column} TEXT AS (noted(task_id, stored_{column}))")
    connection.executescript(f"DROP INDEX tasks_terminal; {index}")
    reads.clear()


@pytest.mark.parametrize("state", ["completed", "sleeping", "failed"])
def test_a_batch_of_children_reads_its_parent_a_few_times(path: Path, state: str) -> None:
    app = Dura(path)

    @app.task
    def child(number: int) -> None: ...

    @app.task(attempts=1)
    def parent(ctx: Context) -> None:
        ctx.map("all", child, range(CHILDREN))
        ctx.spawn(child, 0)
        if state == "sleeping":
            ctx.sleep("pause", 3600)
        if state == "failed":
            raise ValueError

    reads: list[str] = []
    with Sandbox() as sandbox, closing(sqlite3.connect(":memory:", isolation_level=None)) as copy:
        parent_id = parent.spawn().task_id
        sandbox.advance(1)
        with plain(app.engine.db_path) as store:
            store.backup(copy)
        note_reads(copy, reads)
        cutoffs = Cutoffs.on_request({}, FOREVER, FOREVER)
        scans = delete_expired.plan(copy, cutoffs, FOREVER)
        assert delete_expired.finds_tasks(copy, scans, cutoffs) == (state != "sleeping", [])
        assert 0 < reads.count(parent_id) < CHILDREN / 3
        reads.clear()
        (children,) = copy.execute(
            "SELECT json_group_array(task_id) FROM tasks WHERE parent_id IS NOT NULL"
        ).fetchone()
        needs = copy.execute(erase_tasks._MAY_NEED, (children,)).fetchall()
        assert len(needs) == (0 if state == "completed" else CHILDREN + 1)
        assert 0 < reads.count(parent_id) < CHILDREN / 3
