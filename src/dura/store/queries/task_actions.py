"""Reads from the audit log what operators have done to one task."""

from __future__ import annotations

from typing import Final

from dura.db.reading import ReadTransaction
from dura.records import TaskAction
from dura.store.audit import IS_INDEXED
from dura.store.queries.rows import record

_MAX_ACTIONS: Final = 20

_ACTIONS: Final = f"""
    SELECT at, action, actor, COALESCE(reason, '') AS reason FROM dura_audit WHERE entry_id IN (
        SELECT entry_id FROM dura_audit WHERE target = :task AND {IS_INDEXED}
        UNION ALL SELECT entry_id FROM dura_audit_targets WHERE target = :task AND {IS_INDEXED})
    ORDER BY entry_id DESC LIMIT {_MAX_ACTIONS}
"""  # noqa: S608 - constants


def task_actions(tx: ReadTransaction, task_id: str) -> tuple[TaskAction, ...]:
    """Return the latest actions on a task, oldest first, including those on many tasks at once."""
    return tuple(record(TaskAction, row) for row in reversed(tx.rows(_ACTIONS, {"task": task_id})))
