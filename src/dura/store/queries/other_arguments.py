"""Calls of `spawn` that got the task of an earlier call, although they passed other arguments."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from dura.clock import add_seconds
from dura.records import OtherArguments, TasksWithOtherArguments
from dura.store.core.connection import Row
from dura.store.core.statement import with_fragments
from dura.store.queries.read_transaction import LIST_VALUE_LIMIT, ReadTransaction, record, shortened

_DAY_SECONDS: Final = 86_400.0

_MOST_OF_STORE: Final = 1_000
_MOST_OF_TASK: Final = 20


def other_arguments(tx: ReadTransaction, task_id: str) -> tuple[OtherArguments, ...]:
    """Return those of a task's latest spawns that have such a call, in the order of the spawns."""
    if not _is_recorded(tx):
        return ()
    rows = tx.rows(
        with_fragments("""
        SELECT c.checkpoint_name AS step_name, c.child_id, c.unused_at AS at, substr(c.unused_params, 1, :longest) AS unused,
               substr(COALESCE(c.params, (SELECT COALESCE(t.first_params, t.params) FROM tasks t WHERE t.task_id = c.child_id)),
                      1, :longest) AS used
        FROM checkpoints c WHERE c.task_id = :task AND c.kind IS NOT NULL AND c.unused_params IS NOT NULL
        ORDER BY @sorted_rowid DESC LIMIT :most
        """),
        {"task": task_id, "longest": LIST_VALUE_LIMIT + 1, "most": _MOST_OF_TASK},
    )
    return tuple(
        record(
            OtherArguments,
            row,
            used=None if row["used"] is None else shortened(str(row["used"])),
            unused=shortened(str(row["unused"])),
        )
        for row in reversed(rows)
    )


def tasks_with_other_arguments(tx: ReadTransaction) -> tuple[TasksWithOtherArguments, ...]:
    """Return by name the tasks that have made such calls in the last day, the name with the latest call first."""
    if not _is_recorded(tx):
        return ()
    rows = tx.rows(
        """
        SELECT (SELECT t.task_name FROM tasks t WHERE t.task_id = c.task_id) AS name,
               c.task_id AS latest_task_id, c.checkpoint_name AS latest_step, c.unused_at AS latest_at
        FROM checkpoints c WHERE c.unused_at >= ? ORDER BY c.unused_at DESC LIMIT ?
        """,
        (add_seconds(tx.now, -_DAY_SECONDS), _MOST_OF_STORE),
    )
    by_name: defaultdict[str, list[Row]] = defaultdict(list)
    for row in rows:
        if row["name"] is not None:  # Cleanup may be removing the task.
            by_name[str(row["name"])].append(row)
    return tuple(
        record(
            TasksWithOtherArguments,
            calls[0],
            tasks=len({call["latest_task_id"] for call in calls}),
            capped=tx.truncated or len(rows) == _MOST_OF_STORE,
        )
        for calls in by_name.values()
    )


def _is_recorded(tx: ReadTransaction) -> bool:
    """Older files lack the columns."""
    return "checkpoints_unused" in tx.indexes
