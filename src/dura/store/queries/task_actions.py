"""Reads from the audit log what operators have done to one task.

The audit log has no index by task, so only its latest entries are searched.
"""

from __future__ import annotations

from typing import Final

from dura.base.reserved import StateNamespace
from dura.db.reading import ReadTransaction
from dura.records import TaskAction
from dura.store.queries.rows import json_of, record

_MAX_ENTRIES: Final = 2_000
_MAX_TARGET_ROWS: Final = 100
"""Maximum number of rows searched for targets of bulk actions. Each row lists up to 200 targets."""

_MAX_ACTIONS: Final = 20

_MENTIONS: Final = """
    SELECT key, value, updated_at AS at
    FROM (SELECT key, value, updated_at FROM state WHERE namespace = ? ORDER BY key DESC LIMIT ?) latest
    WHERE value LIKE ? ORDER BY key DESC LIMIT ?
"""


def task_actions(tx: ReadTransaction, task_id: str) -> tuple[TaskAction, ...]:
    """Return the latest actions on a task, oldest first, including those on many tasks at once."""
    as_target, in_list = f'%"target": "{task_id}"%', f'%"{task_id}"%'
    rows = tx.rows(_MENTIONS, (StateNamespace.AUDIT, _MAX_ENTRIES, as_target, _MAX_ACTIONS))
    for listed in tx.rows(_MENTIONS, (StateNamespace.AUDIT_TARGETS, _MAX_TARGET_ROWS, in_list, _MAX_ACTIONS)):
        rows += tx.rows(
            "SELECT key, value, updated_at AS at FROM state WHERE namespace = ? AND key = ?",
            (StateNamespace.AUDIT, str(listed["key"]).rpartition(":")[0]),
        )
    return tuple(
        record(
            TaskAction, row, **{name: str(entry.get(name) or "") for name in ("action", "actor", "reason")}
        )
        for row in sorted(rows, key=lambda row: str(row["key"]))[-_MAX_ACTIONS:]
        if isinstance(entry := json_of(row["value"]), dict)
    )
