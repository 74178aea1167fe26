"""Stored counters of tasks and failures, so that readers need not count millions of rows.

Tasks are counted by queue, name and state, in the table `dura_counts`. A transaction updates these
counters once for all its changes (`Transaction.write_counters`).

Failed attempts and currently failed tasks are counted by error type and task name in the table
`failure_counts`, both in total and per five-minute period.

A failed task that a requeue has replaced is no longer a failure. It is counted under `REPLACED` instead of its
state, and only its attempts stay in `failure_counts`.

On PostgreSQL, each counter is split into several rows, its shards. The views `dura_counts` and
`failure_counts` add them up (see the first migration).

`GROUP BY` would be too slow for the monitor, and triggers would cost too much for each row.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Final

from dura.base.states import State
from dura.db.connection import Connection, without_timeouts
from dura.db.damaged_values import fetch
from dura.db.statement import Statement
from dura.db.transaction import Transaction

REPLACED: Final = "replaced"

# In a RETURNING clause, SQLite 3.40 takes `IS NOT NULL` for true. So this compares the id with an empty text.
IS_REPLACED: Final = (
    "({0}.state = 'failed' AND COALESCE({0}.replaced_by, {0}.replaced_at, '') != '' "
    "AND COALESCE({0}.acknowledged_run = {0}.last_attempt_run, FALSE))"
)
"""SQL for whether the task with the alias `{0}` has failed, but a requeue of it or of an ancestor has replaced it.

The requeue acknowledges the failure. If undo steps are left, it does not, and the task remains a failure until an
operator acknowledges it.
"""

COUNTED_STATE: Final = f"CASE WHEN {IS_REPLACED.format('tasks')} THEN '{REPLACED}' ELSE tasks.state END"
"""SQL for the state under which a row of `tasks` is counted."""

COUNTERS: Final = "SELECT queue, task_name, state, tasks FROM dura_counts WHERE tasks != 0"

_RECOUNT: Final = f"""
    SELECT COALESCE(CAST(queue AS TEXT), ''), COALESCE(CAST(task_name AS TEXT), ''),
           COALESCE(CAST({COUNTED_STATE} AS TEXT), ''), count(*)
    FROM tasks GROUP BY 1, 2, 3
"""  # noqa: S608 - a constant

FORGET_TASKS: Final = Statement(sqlite="DELETE FROM dura_counts", postgres="DELETE FROM task_count_shards")
_FORGET_FAILURES: Final = Statement(
    sqlite="DELETE FROM failure_counts", postgres="DELETE FROM failure_count_shards"
)
_COUNT_TASKS: Final = Statement(
    sqlite=f"INSERT INTO dura_counts {_RECOUNT}", postgres=f"INSERT INTO task_count_shards {_RECOUNT}"
)


def _removing_zeros(table: str, key: str, is_zero: str) -> str:
    """Return SQL that deletes sets of shards whose sum is zero, which never changes a counter's total."""
    return f"""
        WITH locked AS (
            SELECT ctid AS address, * FROM {table} \
WHERE ({key}) IN (SELECT {key} FROM {table} GROUP BY {key} HAVING {is_zero} LIMIT ?)
            FOR UPDATE SKIP LOCKED)
        DELETE FROM {table} \
WHERE ctid = ANY (ARRAY(SELECT unnest(array_agg(address)) FROM locked GROUP BY {key} HAVING {is_zero}))
    """  # noqa: S608 - constants


_REMOVE_ZERO_TASKS: Final = Statement(
    sqlite="""
        DELETE FROM dura_counts WHERE (queue, task_name, state) IN (
            SELECT queue, task_name, state FROM dura_counts WHERE tasks = 0 LIMIT ?)
    """,
    postgres=_removing_zeros("task_count_shards", "queue, task_name, state", "sum(tasks) = 0"),
)
_REMOVE_ZERO_FAILURES: Final = Statement(
    sqlite="DELETE FROM failure_counts WHERE rowid IN (SELECT rowid FROM failure_counts WHERE attempts = 0 LIMIT ?)",
    postgres=_removing_zeros(
        "failure_count_shards", "period, error, task_name", "sum(tasks) = 0 AND sum(attempts) = 0"
    ),
)


def counts(connection: Connection) -> list[tuple[str, str, str, int]]:
    """Return the sorted `(queue, name, state, count)` of all task counters that are above zero.

    Replaced tasks have their stored state, and a row of their own.
    """
    return sorted(
        (queue, name, State.FAILED.value if state == REPLACED else state, count)
        for queue, name, state, count in fetch(connection, COUNTERS)
        if count > 0
    )


@contextmanager
def recounting(tx: Transaction, task_id: str) -> Iterator[None]:
    """Keep the counters right while the block makes a change to a locked task on which `IS_REPLACED` depends."""
    _count_failed_task(tx, task_id, -1)
    yield
    _count_failed_task(tx, task_id, 1)


def rebuild(tx: Transaction) -> None:
    """Count all tasks and failures again. The cost grows with the store."""
    with without_timeouts(tx.connection):
        tx.lock_store()
        tx.counters.clear()
        tx.execute(FORGET_TASKS)
        tx.execute(_COUNT_TASKS)
        tx.execute(_FORGET_FAILURES)
        for rows in _RECOUNT_FAILURES:
            tx.execute(_adding(rows), {"sign": 1})


def wrong(connection: Connection) -> list[str]:
    """Return the names of the counters that disagree with the rows. Only another program can cause that."""
    differing = set(fetch(connection, _RECOUNT)) ^ set(fetch(connection, COUNTERS))
    tasks = sorted({json.dumps(row[:3], ensure_ascii=False, separators=(",", ":")) for row in differing})
    return [*tasks, *_wrong_failures(connection)]


def remove_zeros(tx: Transaction, most: int) -> int:
    """Delete up to `most` task counters and `most` failure counters that are zero. Return the rows deleted."""
    return tx.changes(_REMOVE_ZERO_TASKS, (most,)) + tx.changes(_REMOVE_ZERO_FAILURES, (most,))


# --- failures ---------------------------------------------------------------------------------------------------------

# The following SQL expressions yield text or a truth value even for a damaged row.

ERROR: Final = "COALESCE(CAST(r.error_type AS TEXT), '')"
"""SQL for the type of the error that the run `r` failed with; empty if it has none."""

MAX_MESSAGE_CHARS: Final = 300

_MESSAGE: Final = """
    COALESCE(CAST(substr(CASE WHEN json_valid(r.failure_reason) AND json_type(r.failure_reason) = 'object'
                              THEN json_extract(r.failure_reason, '$.message') ELSE r.failure_reason END, 1, \
{}) AS TEXT), '')
"""

MESSAGE: Final = _MESSAGE.format(MAX_MESSAGE_CHARS + 1)
"""SQL for the beginning of the error message of the run `r`. One character beyond the limit shows that it is cut."""

FAILED_AT: Final = "COALESCE(CAST(r.failed_at AS TEXT), '')"

PERIOD: Final = (
    f"substr({FAILED_AT}, 1, 15) || CASE WHEN substr({FAILED_AT}, 16, 1) < '5' THEN '0' ELSE '5' END"
)
"""SQL for the five-minute period in which the run `r` failed, such as `2026-01-01T09:05`."""

IS_LAST: Final = f"""(
    CASE WHEN t.state = 'failed' AND t.last_attempt_run = r.run_id AND NOT {IS_REPLACED.format("t")}
         THEN 1 ELSE 0 END)
"""
"""1 if the task `t` is failed because of the run `r`, and was not replaced; else 0."""

_ONE: Final = "runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = :of"
_OF_TASKS: Final = """
    json_each(:of) pick CROSS JOIN tasks t ON t.rowid = CAST(pick.value AS INTEGER) \
CROSS JOIN runs r ON r.task_id = t.task_id
    WHERE +r.state = 'failed'
"""
_OF_RUNS: Final = """
    json_each(:of) pick CROSS JOIN runs r ON r.run_id = pick.value
    CROSS JOIN tasks t ON t.task_id = r.task_id WHERE TRUE
"""
_ALL: Final = "runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.state = 'failed'"


@cache
def _adding(rows: str) -> Statement:
    """Return the statement that adds the rows of the query `rows` to the failure counters.

    PostgreSQL sums the rows first, because it cannot update a row twice in one statement.
    """
    summed = f"""
        SELECT period, error, name, sum(tasks), sum(attempts), min(first_at), max(last_at),
               (array_agg(run ORDER BY last_at DESC, run DESC))[1],
               CASE WHEN count(message) = count(*) AND min(message) = max(message) THEN min(message) END
        FROM ({rows}) failures (period, error, name, tasks, attempts, first_at, last_at, run, message) GROUP BY 1, 2, 3
    """  # noqa: S608 - constants
    return Statement(
        sqlite=_upsert(rows, "failure_counts", "period, error, task_name"),
        postgres=_upsert(summed, "failure_count_shards", "period, error, task_name, shard"),
    )


def _upsert(rows: str, table: str, key: str) -> str:
    return f"""
        INSERT INTO {table} AS c (period, error, task_name, tasks, attempts, first_at, last_at, last_run, \
message) {rows}
        ON CONFLICT ({key}) DO UPDATE SET
            tasks = c.tasks + excluded.tasks, attempts = c.attempts + excluded.attempts, \
first_at = min(c.first_at, excluded.first_at),
            last_run = CASE WHEN excluded.last_at >= c.last_at THEN excluded.last_run ELSE c.last_run END,
            last_at = max(c.last_at, excluded.last_at), message = CASE \
WHEN c.message = excluded.message THEN c.message END
    """


def _each(period: str, runs: str, attempts: str = ":sign") -> str:
    """Return SQL that selects one counter change per failed run. `:sign` is 1 to add the run, -1 to subtract it."""
    return f"""
        SELECT {period}, {ERROR}, COALESCE(CAST(t.task_name AS TEXT), ''), :sign * {IS_LAST}, {attempts}, \
{FAILED_AT}, {FAILED_AT}, COALESCE(CAST(r.run_id AS TEXT), ''), {_MESSAGE.format(MAX_MESSAGE_CHARS)}
        FROM {runs}
    """  # noqa: S608 - constants


_CHANGES: Final = {
    runs: (_each("''", runs, attempts), _each(PERIOD, runs, attempts))
    for runs, attempts in ((_ONE, ":sign"), (_OF_TASKS, ":sign"), (_OF_RUNS, "0"))
}
_RECOUNT_FAILURES: Final = (
    _each(PERIOD, _ALL),
    "SELECT '', error, task_name, tasks, attempts, first_at, last_at, last_run, message FROM failure_counts WHERE TRUE",
)


def count_failure(tx: Transaction, run_id: str) -> None:
    """Add a failed run to the failure counters. Call this after its task's state has been updated."""
    _count_failures(tx, _ONE, run_id, 1)


def uncount_failed_tasks(tx: Transaction, run_ids: Sequence[str]) -> None:
    """Subtract the tasks that these runs have failed, before their requeue. The runs still count as attempts."""
    _count_failures(tx, _OF_RUNS, json.dumps(run_ids), -1)


def uncount_failures_of(tx: Transaction, tasks: str) -> None:
    """Subtract the failed runs of tasks that are about to be deleted. `tasks` is a JSON list of their rowids."""
    _count_failures(tx, _OF_TASKS, tasks, -1)


def _count_failed_task(tx: Transaction, task_id: str, sign: int) -> None:
    sql = f"SELECT queue, task_name, {COUNTED_STATE}, last_attempt_run FROM tasks WHERE task_id = ?"  # noqa: S608
    # There is no row if a cleanup has removed the original of a rerun.
    for queue, name, state, run_id in tx.execute(sql, (task_id,)).fetchall():
        if state in (State.FAILED, REPLACED):
            tx.counters[queue, name, state] += sign
            _count_failures(tx, _OF_RUNS, json.dumps([run_id]), sign)


def _count_failures(tx: Transaction, runs: str, of: str, sign: int) -> None:
    for change in _CHANGES[runs]:
        tx.execute(_adding(change), {"of": of, "sign": sign})


def _wrong_failures(connection: Connection) -> list[str]:
    found = connection.execute(
        f"""
        WITH parts AS MATERIALIZED (
                 SELECT {PERIOD} AS period, {ERROR} AS error, \
COALESCE(CAST(t.task_name AS TEXT), '') AS task_name, sum{IS_LAST} AS tasks, count(*) AS attempts
                 FROM {_ALL} GROUP BY 1, 2, 3),
             actual AS (SELECT * FROM parts UNION ALL SELECT '', error, task_name, sum(tasks), sum(attempts) \
FROM parts GROUP BY 2, 3),
             kept AS (SELECT period, error, task_name, tasks, attempts FROM failure_counts WHERE attempts != 0)
        SELECT DISTINCT error, task_name, period FROM (
            SELECT * FROM (SELECT * FROM actual EXCEPT SELECT * FROM kept) missing
            UNION ALL SELECT * FROM (SELECT * FROM kept EXCEPT SELECT * FROM actual) surplus) wrong
        """  # noqa: S608 - constants
    )
    return [f"failures: {error or 'no type'} of {name} {period}".rstrip() for error, name, period in found]
