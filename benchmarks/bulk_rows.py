"""Inserts many tasks by SQL: a million take under a minute, where running them would take several.

The rows are those that the engine would have left. Its CHECKs and indexes stay active.
"""

import sqlite3
import time
from collections.abc import Mapping
from typing import Final

SLEEPERS_PRIORITY: Final = 5
"""Sleeping tasks have a higher priority, so that they would slow down a claim that reads them first."""

_BEGINNING: Final = 1_767_225_600
"""When the first task was spawned, in seconds since 1970."""

_SECOND: Final = 10_000
"""Tasks spawned in each second, and inserted by each statement."""

_FAR: Final = "2099-%m-%dT%H:%M:%S"
"""When the waits of sleeping tasks time out."""

_CACHE_KIB: Final = 256 * 1024

_MADE: Final = "CREATE TEMP TABLE made (i INTEGER PRIMARY KEY, task TEXT, run TEXT, at TEXT, far TEXT)"

# Ids sort by time, as the engine's do.
_MAKE: Final = """
    INSERT INTO made
    WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < :count)
    SELECT i, printf('%012x7%03x8', :ms + i / 10, i % 10 * 2) || substr(lower(hex(randomblob(8))), 2),
           printf('%012x7%03x8', :ms + i / 10, i % 10 * 2 + 1) || substr(lower(hex(randomblob(8))), 2),
           :second || printf('.%06d+00:00', i * 100), :far || printf('.%06d+00:00', i * 100)
    FROM n
"""

_INTO_WAITS: Final = """
    INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at)
    SELECT run, 'wait', task, 'event ' || task, far FROM made ORDER BY i
"""

_COUNT: Final = "INSERT OR IGNORE INTO dura_counts VALUES ('default', 'plain', ?, ?)"


def mixed(tasks: int) -> dict[str, int]:
    """The states in a large store: a tenth of the tasks wait for events, and three tenths are pending."""
    tenth = tasks // 10
    return {"completed": tasks - 4 * tenth, "sleeping": tenth, "pending": 3 * tenth}


def add(path: str, rows: Mapping[str, int]) -> None:
    """Add tasks of one run each to an empty store.

    For speed, this is one transaction without a journal. If it is interrupted, the file is damaged.

    Args:
        path: A store whose tables exist and that nobody has open.
        rows: How many tasks are to be in each state: pending; completed; or sleeping, each on an event of its own
            and with a higher priority.
    """
    connection = sqlite3.connect(path, isolation_level=None)
    for pragma in ("journal_mode=DELETE", "journal_mode=OFF", "synchronous=OFF", "temp_store=MEMORY"):
        connection.execute(f"PRAGMA {pragma}").fetchone()
    connection.execute(f"PRAGMA cache_size=-{_CACHE_KIB}")
    connection.execute(_MADE)
    connection.execute("BEGIN IMMEDIATE")
    done = 0
    for state, count in rows.items():
        _add(connection, state, count, done)
        done += count
    connection.executemany(_COUNT, [(state, str(count)) for state, count in rows.items()])
    connection.execute("COMMIT")
    connection.execute("PRAGMA journal_mode=WAL").fetchone()
    connection.close()


def _add(connection: sqlite3.Connection, state: str, count: int, already: int) -> None:
    second = _BEGINNING + -(-already // _SECOND)
    for done in range(0, count, _SECOND):
        times = {"ms": second * 1000, "second": _written(second), "far": _written(second, _FAR)}
        connection.execute("DELETE FROM made")
        connection.execute(_MAKE, {"count": min(_SECOND, count - done), **times})
        connection.execute(_into_tasks(state))
        connection.execute(_into_runs(state))
        if state == "sleeping":
            connection.execute(_INTO_WAITS)
        second += 1


def _into_tasks(state: str) -> str:
    begun = "NULL" if state == "pending" else "at"
    ended, payload = ("at", "'null'") if state == "completed" else ("NULL", "NULL")
    return f"""
        INSERT INTO tasks (task_id, task_name, params, state, attempts, enqueue_at, first_started_at,
                           last_attempt_run, completed_payload, terminal_at)
        SELECT task, 'plain', '0', '{state}', 1, at, {begun}, run, {payload}, {ended} FROM made ORDER BY i
    """  # noqa: S608 - constants


def _into_runs(state: str) -> str:
    values = {"run_id": "run", "task_id": "task", "attempt": "1", "state": f"'{state}'", "available_at": "at"}
    if state != "pending":
        values |= {"started_at": "at", "claim_token": "1"}
    if state == "completed":
        values |= {"claimed_by": "'bench'", "completed_at": "at", "result": "'null'"}
    if state == "sleeping":
        values |= {"available_at": "far", "priority": str(SLEEPERS_PRIORITY)}
        values |= {"sleep_cause": "'event'", "wake_event": "'event ' || task"}
    return f"INSERT INTO runs ({', '.join(values)}) SELECT {', '.join(values.values())} FROM made ORDER BY i"  # noqa: S608


def _written(second: int, form: str = "%Y-%m-%dT%H:%M:%S") -> str:
    return time.strftime(form, time.gmtime(second))
