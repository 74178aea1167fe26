"""Fails unfinished runs whose rows contain a damaged value, so that they do not block other tasks.

A value is damaged if dura cannot read it, for example after a manual edit. Operations do not search for such
values. One that meets a damaged value raises `DamagedValue` and changes nothing. The engine then finds the
affected runs, fails them with their tasks, and retries the call. Damaged text keeps its bytes, so that it can
be corrected manually.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dura.base.reserved import CHILDREN_ENDED, ENDED, LIMIT_STEP, StateNamespace
from dura.base.states import State
from dura.db import tables
from dura.db.connection import Connection
from dura.db.counts import rebuild
from dura.db.damage import Column, any_text, columns_of
from dura.db.transaction import Transaction
from dura.store.limits import fill_slots
from dura.store.notices import report_failure

_CHUNK: Final = 1_000
"""Number of rows that are fetched and examined at a time."""

_NUMBERS: Final = {
    "runs.claim_token": "1",
    "runs.attempt": (
        "1 + (SELECT COALESCE(max(o.attempt), 0) FROM runs o "
        "WHERE o.task_id = runs.task_id AND typeof(o.attempt) = 'integer')"
    ),
    "tasks.attempts": (
        "COALESCE((SELECT max(r.attempt) FROM runs r "
        "WHERE r.task_id = tasks.task_id AND typeof(r.attempt) = 'integer'), 1)"
    ),
}
"""SQL for the replacement of a damaged integer, by column. Other columns get 0, or NULL if they allow it."""


class DamagedRun(NamedTuple):
    """A live run with damaged values in its own row, its task's or its wait's."""

    row: int
    task_row: int | None
    """The rowid of the run's task, or None if `runs.task_id` matches no task."""
    run_id: str
    faults: list[str]


def find_damaged_runs(connection: Connection) -> list[DamagedRun]:
    """Return the damaged live runs in the first chunk of rows that has any. This may read all live runs."""
    with any_text(connection):
        known = [column for table in ("runs", "tasks", "waits") for column in columns_of(connection, table)]
        for state in (State.RUNNING, State.PENDING, State.SLEEPING):
            needed = {"runs.claim_expires_at"} if state is State.RUNNING else set()
            columns = [column._replace(required=column.required or column.path in needed) for column in known]
            rows = connection.execute(
                f"""
                SELECT r.rowid, t.rowid, w.rowid, r.*, t.*, w.* FROM runs r INDEXED BY runs_{state}
                LEFT JOIN tasks t ON t.task_id = r.task_id LEFT JOIN waits w ON w.run_id = r.run_id
                WHERE r.state = '{state}'
                """  # noqa: S608 - constants
            )
            while chunk := rows.fetchmany(_CHUNK):
                found = {row[0]: run for row in chunk if (run := _examined(columns, row)).faults}
                if found:
                    return list(found.values())
    return []


def _examined(columns: Sequence[Column], row: Sequence[Any]) -> DamagedRun:
    run, task, wait, *values = row
    absent = {"tasks": task is None, "waits": wait is None}
    faults = [
        f"{column.path} {fault}"
        for column, value in zip(columns, values, strict=True)
        if not absent.get(column.table) and (fault := column.fault(value)) and _matters(column, value)
    ]
    if task is None:
        faults.append("runs.task_id names no task")
    return DamagedRun(run, task, str(values[0]), faults)


def _matters(column: Column, value: Any) -> bool:
    """Whether a damaged value keeps its run from continuing.

    Damage in an optional JSON column only matters if the type is wrong, since SQLite then refuses to update
    the row.
    """
    return column.name not in tables.ALL[column.table].optional_json or not isinstance(value, column.type)


def fail_damaged_runs(tx: Transaction, found: Sequence[DamagedRun]) -> list[DamagedRun]:
    """Fail the given runs and their tasks, and return the runs that were actually failed."""
    tx.lock_store()
    failed = [run for run in found if _fail(tx, run)]
    failed += _fill_limit_slots(tx)
    if failed:
        tx.invalidates_claims = True
        # Recount, since the counters may list these tasks under their names from before the damage.
        rebuild(tx)
    _restart_wakes(tx)
    return failed


def _fill_limit_slots(tx: Transaction) -> list[DamagedRun]:
    """Give the free slots of concurrency limits to waiting tasks.

    The waiting tasks may be damaged too, so this first fails all remaining damaged runs, and returns them.
    """
    if tx.execute("SELECT 1 FROM waits WHERE step_name = ? LIMIT 1", (LIMIT_STEP,)).fetchone() is None:
        return []
    failed = []
    while more := [run for run in find_damaged_runs(tx.connection) if _fail(tx, run)]:
        failed += more
    # Fill the slots of all limit keys, since the failed task's own key may be the damaged value.
    keys = tx.execute(
        "SELECT DISTINCT t.limit_key FROM waits w JOIN tasks t ON t.task_id = w.task_id WHERE w.step_name = ?",
        (LIMIT_STEP,),
    )
    for (key,) in keys.fetchall():
        fill_slots(tx, key)
    return failed


def _fail(tx: Transaction, run: DamagedRun) -> bool:
    message = (
        f"{'; '.join(run.faults)}. Correct the value with SQL and requeue the task; `dura check` lists all "
        "such values."
    )
    correct_types(tx, "runs", run.row)
    reason = json.dumps({"type": "DamagedValue", "message": message})
    failed = tx.changes(
        """
        UPDATE runs SET state = 'failed', failed_at = ?, failure_reason = ?, claim_expires_at = NULL,
            sleep_cause = NULL,
                        wake_event = NULL
        WHERE rowid = ? AND state IN ('pending', 'running', 'sleeping')
        """,
        (tx.now, reason, run.row),
    )
    if not failed:
        return False
    task = run.task_row
    if task is None:
        found = tx.execute(
            "SELECT rowid FROM tasks WHERE last_attempt_run = (SELECT run_id FROM runs WHERE rowid = ?)",
            (run.row,),
        ).fetchone()
        if found is None:
            return True
        (task,) = found
    correct_types(tx, "tasks", task)
    tx.execute(
        """
        UPDATE tasks SET state = 'failed', terminal_at = ?, completed_payload = NULL, has_place = NULL,
                         last_attempt_run = (SELECT run_id FROM runs WHERE rowid = ?)
        WHERE rowid = ?
        """,
        (tx.now, run.row, task),
    )
    # Make the runs that wait for this task due now, so that they see its failure.
    tx.execute(
        f"""
        UPDATE runs SET available_at = ? WHERE state = 'sleeping' AND run_id IN (
            SELECT run_id FROM waits WHERE event_name = '{ENDED}' || (SELECT task_id FROM tasks WHERE rowid = ?))
        """,  # noqa: S608 - a constant
        (tx.now, task),
    )
    tx.execute(
        f"""
        UPDATE runs SET available_at = ? WHERE state = 'sleeping' AND run_id IN (
            SELECT run_id FROM waits
            WHERE event_name = (SELECT '{CHILDREN_ENDED}' || parent_id || '/' || parent_step FROM tasks
                WHERE rowid = ?))
        """,  # noqa: S608 - a constant
        (tx.now, task),
    )
    tx.execute("DELETE FROM waits WHERE task_id = (SELECT task_id FROM tasks WHERE rowid = ?)", (task,))
    tx.execute("DELETE FROM waits WHERE run_id = (SELECT run_id FROM runs WHERE rowid = ?)", (run.row,))
    with any_text(tx.connection):
        facts = tx.execute(
            "SELECT task_id, task_name, queue, COALESCE(parent_id, ''), COALESCE(meta, '') FROM tasks WHERE rowid = ?",
            (task,),
        ).fetchone()
    # Report the failure only if these values are valid UTF-8, since the notice has to name the task.
    if facts is not None and all(type(each) is str for each in facts):
        report_failure(tx, facts[0], facts[1], reason)
    return True


def correct_types(tx: Transaction, table: str, row: int) -> None:
    """Replace a row's missing or wrongly typed values, since SQLite refuses any other update of such a row."""
    corrected = corrected_values(tx, table)
    wrong = ", ".join(f"typeof({name}) != typeof({value})" for name, value in corrected.items())
    found = tx.execute(f"SELECT {wrong} FROM {table} WHERE rowid = ?", (row,)).fetchone()  # noqa: S608 - constants
    # Update only the wrong columns, since the indexes of other columns may be damaged too.
    changes = [
        f"{name} = {corrected[name]}" for name, is_wrong in zip(corrected, found, strict=True) if is_wrong
    ]
    if changes:
        tx.execute(f"UPDATE {table} SET {', '.join(changes)} WHERE rowid = ?", (row,))  # noqa: S608 - constants


def corrected_values(tx: Transaction, table: str) -> dict[str, str]:
    """Return, by column name, an SQL expression for the column's value converted to the right type.

    Text columns keep their bytes. In integer columns, a value of another type is replaced.
    """
    corrected = {}
    for column in columns_of(tx.connection, table):
        if column.type is int:
            other = _NUMBERS.get(column.path, "0" if column.required else "NULL")
            value = f"CASE typeof({column.name}) WHEN 'integer' THEN {column.name} ELSE {other} END"
        elif column.required:
            value = f"CAST(COALESCE({column.name}, 'missing ' || rowid) AS TEXT)"
        else:
            value = f"CAST({column.name} AS TEXT)"
        corrected[column.name] = value
    return corrected


def _restart_wakes(tx: Transaction) -> None:
    """Rebuild the records of emitted events that still have runs to wake, since one of them may be damaged."""
    if tx.changes(f"DELETE FROM state WHERE namespace = '{StateNamespace.WAKES}'"):  # noqa: S608 - constants
        tx.execute(
            f"""
            INSERT INTO state (namespace, key, value, updated_at)
            SELECT DISTINCT '{StateNamespace.WAKES}', e.event_name, '[' || json_quote(e.emitted_at) || ',0]', ?
            FROM waits w JOIN runs r ON r.run_id = w.run_id AND r.state = 'sleeping' AND r.wake_event = w.event_name
            JOIN events e ON e.event_name = w.event_name AND (w.timeout_at IS NULL OR w.timeout_at >= e.emitted_at)
            """,  # noqa: S608 - constants
            (tx.now,),
        )
