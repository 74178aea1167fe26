"""Reads a task's concurrency limit: which tasks hold its slots, and how many wait ahead of the task."""

from __future__ import annotations

from typing import Final

from dura.base.reserved import LIMIT_EVENT, LIMIT_STEP
from dura.db.reading import ReadTransaction
from dura.db.statement import with_fragments
from dura.records import KeyLimit
from dura.store.limits import SLOTS_OF_KEY
from dura.store.queries.rows import record

_MAX_HOLDERS: Final = 10
_MAX_COUNTED_WAITS: Final = 10_000

_AHEAD: Final = with_fragments("""
    SELECT count(*) FROM (
        SELECT w.rowid AS wait, COALESCE(w.line_priority, 0) AS priority FROM waits w WHERE @of_event
            ORDER BY @wait_order LIMIT ?
    ) line WHERE (priority, -wait) > (?, ?)
""")


def key_limit(tx: ReadTransaction, task_id: str) -> KeyLimit | None:
    """Return the state of a task's concurrency limit, or None if the query timed out. The task must have a limit."""
    row = tx.first(
        """
        SELECT t.limit_key AS key, t.limit_count AS count, w.rowid AS wait, COALESCE(w.line_priority, 0) AS priority
        FROM tasks t LEFT JOIN waits w ON w.task_id = t.task_id AND w.step_name = ? WHERE t.task_id = ?
        """,
        (LIMIT_STEP, task_id),
    )
    if row is None:
        return None
    holders = tx.rows(
        with_fragments(
            "SELECT task_id FROM tasks WHERE limit_key = ? AND has_place = 1 AND terminal_at IS NULL ORDER "
            "BY @sorted_rowid LIMIT ?"
        ),
        (row["key"], _MAX_HOLDERS),
    )
    ahead = row["wait"] and tx.count(
        _AHEAD, (f"{LIMIT_EVENT}{row['key']}", _MAX_COUNTED_WAITS, row["priority"], -row["wait"])
    )
    return record(
        KeyLimit,
        row,
        holders=(*(str(holder[0]) for holder in holders), *filter(None, cancelled_holders(tx, row["key"])))[
            :_MAX_HOLDERS
        ],
        ahead=ahead,
        ahead_capped=ahead == _MAX_COUNTED_WAITS,
    )


def cancelled_holders(tx: ReadTransaction, key: str) -> list[str]:
    """Return the ids of up to ten cancelled tasks whose functions still hold slots of a limit's key.

    A slot that is reserved for the next task appears as an empty id.
    """
    rows = tx.rows(
        f"SELECT task_id {SLOTS_OF_KEY} = ? LIMIT ?",
        (key, _MAX_HOLDERS),
    )
    return sorted(str(row[0]) for row in rows)
