"""The statements about counters, which are divided into shards on a server (see the first migration)."""

from __future__ import annotations

from typing import Final

from dura.store import counts

ADD_TO_COUNTER: Final = """
    INSERT INTO task_count_shards AS c (queue, task_name, state, tasks) VALUES (?, ?, ?, ?)
    ON CONFLICT (queue, task_name, state, shard) DO UPDATE SET tasks = c.tasks + excluded.tasks
"""

ADD_AT_COMMIT: Final = """
    INSERT INTO task_count_shards AS c (queue, task_name, state, tasks, shard) VALUES (?, ?, ?, ?, -1 - random() * 2e9)
    ON CONFLICT (queue, task_name, state, shard) DO UPDATE SET tasks = c.tasks + excluded.tasks
"""
"""For one of any number of calls in a transaction (see `merge_counts` in the first migration)."""


def _removing_zeros(table: str, key: str, is_zero: str) -> str:
    """Shards that add up to nothing can go, whatever happens to the other shards of their counter."""
    return f"""
        WITH locked AS (
            SELECT ctid AS address, * FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} GROUP BY {key} HAVING {is_zero} LIMIT ?)
            FOR UPDATE SKIP LOCKED)
        DELETE FROM {table} WHERE ctid = ANY (ARRAY(SELECT unnest(array_agg(address)) FROM locked GROUP BY {key} HAVING {is_zero}))
    """  # noqa: S608 - constants


def _adding_failures(rows: str) -> str:
    """The rows are added up first, because one statement cannot change a row twice."""
    summed = f"""
        SELECT period, error, name, sum(tasks), sum(attempts), min(first_at), max(last_at),
               (array_agg(run ORDER BY last_at DESC, run DESC))[1],
               CASE WHEN count(message) = count(*) AND min(message) = max(message) THEN min(message) END
        FROM ({rows}) failures (period, error, name, tasks, attempts, first_at, last_at, run, message) GROUP BY 1, 2, 3
    """  # noqa: S608 - constants
    return counts.adding(summed, table="failure_count_shards", key="period, error, task_name, shard")


STATEMENTS: Final = {
    counts.COUNTERS: "SELECT encode(convert_to(key, 'UTF8'), 'hex'), tasks FROM task_counts",
    counts.STORED: "SELECT key, tasks::text FROM task_counts WHERE tasks != 0",
    counts.FORGET_TASKS: "DELETE FROM task_count_shards",
    counts.FORGET_FAILURES: "DELETE FROM failure_count_shards",
    counts.COUNT_TASKS: "INSERT INTO task_count_shards SELECT queue, task_name, state, count(*) FROM tasks GROUP BY 1, 2, 3",
    counts.REMOVE_ZERO_TASKS: _removing_zeros(
        "task_count_shards", "queue, task_name, state", "sum(tasks) = 0"
    ),
    counts.REMOVE_ZERO_FAILURES: _removing_zeros(
        "failure_count_shards", "period, error, task_name", "sum(tasks) = 0 AND sum(attempts) = 0"
    ),
    **{counts.adding(rows): _adding_failures(rows) for rows in counts.FAILURE_ROWS},
}
"""By the statement for a file that each one replaces."""
