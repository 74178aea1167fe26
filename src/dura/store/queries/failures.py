"""Attempts that failed lately, and the failed tasks of a group of them.

The step that an attempt failed in is the one that its reason names. Without that it is the first declared step that had not
finished when the attempt failed; if the task declares none, it is what followed the step that finished last.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing
from typing import Any, Final

from dura.records import Condition, FailedTasks, FailureInfo, FailureKey, SeenTask
from dura.store.core.connection import Row
from dura.store.core.counts import ERROR, FAILED_AT, IS_LAST, MESSAGE, PERIOD
from dura.store.lifecycle.failure_reasons import sql_step, without_exception
from dura.store.queries.conditions import IS_STEP, IS_UNDO_STEP, matches
from dura.store.queries.list_params import ParamsCache
from dura.store.queries.read_transaction import (
    OutOfTimeError,
    ReadTransaction,
    declared_steps,
    json_of,
    record,
)
from dura.store.queries.recent import failed_attempts

_SAMPLE_1_3_0: Final = 2_000
"""Attempts that are read from a file without an index on failures."""

_MOST_SEEN: Final = 20_000
"""Maximum number of failed tasks that are returned for one group."""

_ROUND: Final = """
    COALESCE((
        SELECT t.restarts + 1 - (t.attempts - r.attempt) + (
            SELECT count(*) FROM runs x
            WHERE x.task_id = r.task_id AND x.attempt >= r.attempt AND x.attempt < t.attempts AND x.state != 'completed')
        FROM tasks t WHERE t.task_id = r.task_id AND t.restarts > 0), 1)
"""
"""The round of a run `r`. Each run since then has ended a round, unless it is still there and has not completed."""

NO_TYPE: Final = "no type"
"""The group of attempts whose error has no type."""


def failures(tx: ReadTransaction, limit: int, params: ParamsCache) -> tuple[FailureInfo, ...]:
    """Return the latest failed attempts, newest first."""
    rows = failed_attempts(
        tx,
        f"""
        r.run_id, r.task_id, (SELECT t.task_name FROM tasks t WHERE t.task_id = r.task_id) AS task_name, r.attempt,
        r.failure_reason AS reason_text, (SELECT t.rowid FROM tasks t WHERE t.task_id = r.task_id) AS seq, {_ROUND} AS round
        """,  # noqa: S608 - constants
        limit=limit,
        sample=_SAMPLE_1_3_0,
    )
    reasons = [
        None if row["reason_text"] is None else without_exception(str(row["reason_text"])) for row in rows
    ]
    return tuple(
        record(FailureInfo, row, reason_text=reason, failure_reason=json_of(reason), params=text)
        for row, reason, text in zip(rows, reasons, params.of(tx, rows), strict=True)
    )


def failed_tasks(tx: ReadTransaction, key: FailureKey) -> FailedTasks:
    """Return the failed tasks of a group with their latest runs, those that failed last first; at most 20,000."""
    found: list[SeenTask] = []
    with closing(attempts_with_tasks(tx, key.by, key.where, -1, latest=True)) as tasks:
        for row in tasks:
            if group_key(row, key.by) == key.key:
                if len(found) == _MOST_SEEN:
                    tx.truncated = True
                    break
                found.append(record(SeenTask, row, name=row["task_name"]))
    return FailedTasks(key=key, tasks=tuple(found), capped=tx.truncated)


# --- attempts and their groups ----------------------------------------------------------------------------------------

_COLUMNS: Final = f"""
    SELECT r.run_id, r.task_id, {FAILED_AT} AS failed_at, t.task_name, t.steps,
           {ERROR} AS type, {MESSAGE} AS message, {PERIOD} AS period, {IS_LAST} AS is_last,
           {sql_step("r.failure_reason")} AS step
"""

_FINISHED_STEPS: Final = f"""
    (SELECT '[' || group_concat(json_array(CAST(updated_at AS TEXT), CAST(checkpoint_name AS TEXT)), ',') || ']'
     FROM (SELECT updated_at, checkpoint_name FROM checkpoints c WHERE c.task_id = r.task_id AND {IS_STEP}
           AND NOT {IS_UNDO_STEP.format(step="c.checkpoint_name")} LIMIT 200) c
     WHERE c.updated_at <= r.failed_at)
"""  # noqa: S608 - constants
"""Time and name of the steps that had finished when the run `r` of the task `t` failed, without undo steps."""


def attempts_with_tasks(
    tx: ReadTransaction, by: str, where: Sequence[Condition], limit: int, *, latest: bool = False
) -> Generator[Row]:
    """Yield failed attempts, the latest first, until there are no more or the time is over.

    With `latest`, these are only the last attempts of tasks that are failed now. A `limit` of -1 means all.
    """
    matching, values = matches(tx, where, "r")
    if latest:
        rows = "tasks t CROSS JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.state = 'failed' AND +r.state = 'failed'"
        order = "t.terminal_at" if "tasks_terminal" in tx.indexes else "t.rowid"
    else:
        rows = "runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.state = 'failed'"
        order = "r.failed_at" if "runs_failed" in tx.indexes else "r.available_at"
    finished = _FINISHED_STEPS if by == "step" else "NULL"
    sql = f"""
        {_COLUMNS}, {finished} AS finished
        FROM {rows} AND {order} IS NOT NULL AND {matching} ORDER BY {order} DESC
        {"" if limit < 0 else "LIMIT :limit"}
    """
    try:
        yield from tx.stream(sql, values | {"limit": limit})
    except OutOfTimeError:
        return


def group_key(row: Row, by: str) -> str:
    """Return the group, by `error` or `step`, of a row from `attempts_with_tasks`."""
    return f"{row['task_name']} {_failed_step(row)}" if by == "step" else str(row["type"] or NO_TYPE)


def _failed_step(row: Row) -> str:
    if row["step"] is not None:
        return f"at {row['step']}"
    decoded = json_of(row["finished"])
    # A name that is not UTF-8 makes invalid JSON.
    finished: list[list[Any]] = decoded if isinstance(decoded, list) else []
    names = {name for _, name in finished}
    if declared := declared_steps(row["steps"]):
        return next((f"at {name}" for name in declared if name not in names), "after its last step")
    return f"after {max(finished)[1]}" if finished else "before any step"
