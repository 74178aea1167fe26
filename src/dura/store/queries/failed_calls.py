"""Reads the failed calls of a task's steps from `dura_failed_calls`, for the task's details."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dura.db.reading import ReadTransaction
from dura.records import FailedCall
from dura.store.calls import MAX_CALLS_PER_TASK
from dura.store.queries.rows import json_of, record


def failed_calls(tx: ReadTransaction, task_id: str) -> tuple[FailedCall, ...]:
    """Return the failed step calls since the task's last restart, oldest first.

    If a finished step was renamed, its calls get the new name.
    """
    rows = tx.rows(
        """
        SELECT step_name, number, run_id, began_at, ended_at, error FROM dura_failed_calls
        WHERE task_id = ? ORDER BY position DESC LIMIT ?
        """,
        (task_id, MAX_CALLS_PER_TASK),
    )
    renamed = "SELECT was, checkpoint_name FROM checkpoints WHERE task_id = ? AND was IS NOT NULL"
    names = {row[0]: str(row[1]) for row in tx.rows(renamed, (task_id,))} if rows else {}
    calls = [record(FailedCall, row, **_error_fields(json_of(row["error"]))) for row in reversed(rows)]
    return tuple(replace(call, step_name=names.get(call.step_name, call.step_name)) for call in calls)


def _error_fields(error: Any) -> dict[str, str]:
    known = error if isinstance(error, dict) else {"message": error}
    keys = {"error_type": "type", "message": "message", "traceback": "traceback"}
    return {field: str(known.get(key) or "") for field, key in keys.items()}
