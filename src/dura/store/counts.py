"""Counters, so that nobody has to count a million rows: of tasks, and of failures.

Tasks are counted by queue, name and state, in the state namespace `dura.counts`. A transaction updates these counters once for everything
that it did (`Transaction.write_counters`). In a file that was upgraded from 1.3.0 triggers keep them (triggers.sql), since programs of
that release may still write there.

Failed attempts, and the tasks that are failed now, are counted by error and task name, in the table `failure_counts`: for all time, and
for each five minutes. An upgraded file has no such counters.
"""

from __future__ import annotations

import json
from functools import cache
from typing import Final

from dura.codec import decode
from dura.errors import UNREADABLE, raised_by_dura
from dura.reserved import StateNamespace
from dura.store.connection import Connection
from dura.store.damage import text_of
from dura.store.transaction import Transaction

COUNTERS: Final = f"""
    SELECT hex(key), CAST(value AS INTEGER) FROM state WHERE namespace = '{StateNamespace.COUNTS}'
"""  # noqa: S608 - constants
"""Keys, for `parse_key`, and counts."""

_RECOUNT: Final = """
    SELECT json_array(CAST(queue AS TEXT), CAST(task_name AS TEXT), CAST(state AS TEXT)) AS key, CAST(COUNT(*) AS TEXT) AS value
    FROM tasks GROUP BY key
"""

# A server keeps its counters elsewhere, and replaces these statements.
STORED: Final = f"SELECT key, value FROM state WHERE namespace = '{StateNamespace.COUNTS}' AND value != '0'"  # noqa: S608 - constants
FORGET_TASKS: Final = f"DELETE FROM state WHERE namespace = '{StateNamespace.COUNTS}'"  # noqa: S608 - constants
FORGET_FAILURES: Final = "DELETE FROM failure_counts"
COUNT_TASKS: Final = f"INSERT INTO state (namespace, key, value, updated_at) SELECT '{StateNamespace.COUNTS}', key, value, :now FROM ({_RECOUNT})"  # noqa: S608 - a constant
REMOVE_ZERO_TASKS: Final = f"DELETE FROM state WHERE rowid IN (SELECT rowid FROM state WHERE namespace = '{StateNamespace.COUNTS}' AND value = '0' LIMIT ?)"  # noqa: S608 - constants
REMOVE_ZERO_FAILURES: Final = (
    "DELETE FROM failure_counts WHERE rowid IN (SELECT rowid FROM failure_counts WHERE attempts = 0 LIMIT ?)"
)


def counts(connection: Connection) -> list[tuple[str, str, str, int]]:
    """The number of tasks for each queue, name and state that has any, in order."""
    found = ((parse_key(key), count) for key, count in connection.execute(COUNTERS))
    return sorted((*counted, count) for counted, count in found if counted is not None and count > 0)


def parse_key(hexadecimal: str) -> tuple[str, str, str] | None:
    """The queue, name and state in a counter's key; None if it is not the key of a counter.

    It is read as bytes: names may have any character, or bytes that are not UTF-8 (see `text_of`), SQLite's json_extract would cut
    them at a NUL, and an application's database may be in UTF-16.
    """
    key = bytes.fromhex(hexadecimal)
    try:
        queue, name, state = (
            text_of(part.encode(errors="surrogateescape"))
            for part in decode(key.decode(json.detect_encoding(key), "surrogateescape"))
        )
    except raised_by_dura(*UNREADABLE):
        return None
    return queue, name, state


def has_triggers(connection: Connection) -> bool:
    """Whether the file was upgraded from 1.3.0, so that triggers count its tasks, and nobody its failures."""
    found = connection.execute(
        "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND name = 'tasks_recounted'"
    )
    return found.fetchone() is not None


def rebuild(tx: Transaction) -> None:
    """Count all tasks and failures again. The cost grows with the store."""
    tx.lock_store()
    tx.counters.clear()
    tx.execute(FORGET_TASKS)
    tx.execute(COUNT_TASKS, {"now": tx.now})
    tx.execute(FORGET_FAILURES)
    if not has_triggers(tx.connection):
        for rows in _RECOUNT_FAILURES:
            tx.execute(adding(rows), {"sign": 1})


def wrong(connection: Connection) -> list[str]:
    """Name the counters that differ from the tasks and runs, as only another program can have left them."""
    found = dict(connection.execute(_RECOUNT).fetchall())
    kept = dict(connection.execute(STORED).fetchall())
    tasks = sorted(key for key in found.keys() | kept.keys() if found.get(key) != kept.get(key))
    return tasks if has_triggers(connection) else [*tasks, *_wrong_failures(connection)]


def remove_zeros(tx: Transaction, most: int) -> int:
    """Remove up to `most` counters of each kind that count nothing any more. Returns how many."""
    return tx.changes(REMOVE_ZERO_TASKS, (most,)) + tx.changes(REMOVE_ZERO_FAILURES, (most,))


# --- failures ---------------------------------------------------------------------------------------------------------

# Each of these is text, or a truth value, also in a damaged row.

ERROR: Final = """
    COALESCE(CAST(CASE WHEN json_valid(r.failure_reason) THEN substr(json_extract(r.failure_reason, '$.type'), 1, 150) END AS TEXT), '')
"""
"""The type of the error that the run `r` failed with, as SQL; empty if it has none. It is cut to fit into an index."""

MESSAGE: Final = """
    COALESCE(CAST(substr(CASE WHEN json_valid(r.failure_reason) AND json_type(r.failure_reason) = 'object'
                              THEN json_extract(r.failure_reason, '$.message') ELSE r.failure_reason END, 1, 300) AS TEXT), '')
"""
"""The beginning of its message."""

FAILED_AT: Final = "COALESCE(CAST(r.failed_at AS TEXT), '')"

PERIOD: Final = (
    f"substr({FAILED_AT}, 1, 15) || CASE WHEN substr({FAILED_AT}, 16, 1) < '5' THEN '0' ELSE '5' END"
)
"""The five minutes in which it failed, as `2026-01-01T09:05`."""

IS_LAST: Final = "(CASE WHEN t.state = 'failed' AND t.last_attempt_run = r.run_id THEN 1 ELSE 0 END)"
"""1 if the task `t` is failed because of the run `r`, else 0."""

_ONE: Final = "runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = :of"
_OF_TASKS: Final = """
    json_each(:of) pick CROSS JOIN tasks t ON t.rowid = CAST(pick.value AS INTEGER) CROSS JOIN runs r ON r.task_id = t.task_id
    WHERE +r.state = 'failed'
"""
_ALL: Final = "runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.state = 'failed'"


@cache
def adding(rows: str, table: str = "failure_counts", key: str = "period, error, task_name") -> str:
    """The statement that adds rows to the counters, each to the one with its key."""
    return f"""
        INSERT INTO {table} AS c (period, error, task_name, tasks, attempts, first_at, last_at, last_run, message) {rows}
        ON CONFLICT ({key}) DO UPDATE SET
            tasks = c.tasks + excluded.tasks, attempts = c.attempts + excluded.attempts, first_at = min(c.first_at, excluded.first_at),
            last_run = CASE WHEN excluded.last_at >= c.last_at THEN excluded.last_run ELSE c.last_run END,
            last_at = max(c.last_at, excluded.last_at), message = CASE WHEN c.message = excluded.message THEN c.message END
    """


def _each(period: str, runs: str) -> str:
    """A row for each run. `:sign` is 1 to count it, -1 to count it no more."""
    return f"""
        SELECT {period}, {ERROR}, COALESCE(CAST(t.task_name AS TEXT), ''), :sign * {IS_LAST}, :sign, {FAILED_AT}, {FAILED_AT}, COALESCE(CAST(r.run_id AS TEXT), ''), {MESSAGE}
        FROM {runs}
    """  # noqa: S608 - constants


_CHANGES: Final = {runs: (_each("''", runs), _each(PERIOD, runs)) for runs in (_ONE, _OF_TASKS)}
_RECOUNT_FAILURES: Final = (
    _each(PERIOD, _ALL),
    "SELECT '', error, task_name, tasks, attempts, first_at, last_at, last_run, message FROM failure_counts WHERE TRUE",
)
FAILURE_ROWS: Final = (*_CHANGES[_ONE], *_CHANGES[_OF_TASKS], *_RECOUNT_FAILURES)
"""All queries whose rows are added to the counters."""


def count_failure(tx: Transaction, run_id: str) -> None:
    """Count a failed run, once its task has its new state."""
    _count_failures(tx, _ONE, run_id, 1)


def uncount_failure(tx: Transaction, run_id: str) -> None:
    """No longer count a failed run as it is now."""
    _count_failures(tx, _ONE, run_id, -1)


def uncount_failures_of(tx: Transaction, tasks: str) -> None:
    """No longer count the failed runs of tasks that will be removed. `tasks` is a JSON list of their rowids."""
    _count_failures(tx, _OF_TASKS, tasks, -1)


def _count_failures(tx: Transaction, runs: str, of: str, sign: int) -> None:
    if not tx.counted_by_triggers:
        for change in _CHANGES[runs]:
            tx.execute(adding(change), {"of": of, "sign": sign})


def _wrong_failures(connection: Connection) -> list[str]:
    found = connection.execute(
        f"""
        WITH parts AS MATERIALIZED (
                 SELECT {PERIOD} AS period, {ERROR} AS error, COALESCE(CAST(t.task_name AS TEXT), '') AS task_name, sum{IS_LAST} AS tasks, count(*) AS attempts
                 FROM {_ALL} GROUP BY 1, 2, 3),
             actual AS (SELECT * FROM parts UNION ALL SELECT '', error, task_name, sum(tasks), sum(attempts) FROM parts GROUP BY 2, 3),
             kept AS (SELECT period, error, task_name, tasks, attempts FROM failure_counts WHERE attempts != 0)
        SELECT DISTINCT error, task_name, period FROM (
            SELECT * FROM (SELECT * FROM actual EXCEPT SELECT * FROM kept) missing
            UNION ALL SELECT * FROM (SELECT * FROM kept EXCEPT SELECT * FROM actual) surplus) wrong
        """  # noqa: S608 - constants
    )
    return [f"failures: {error or 'no type'} of {name} {period}".rstrip() for error, name, period in found]
