"""Finds the ancestors of a task that have begun to undo. Such a task must not resume, since its work is refunded.

`store/family_stop.py` sets the ancestor's mark, `tasks.undo_began_at`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import ActionRefused
from dura.records.outcomes import UndoKind

Rows = Callable[[str, Sequence[Any]], Iterable[Any]]
"""A function that runs a query and returns its rows."""

_LINE: Final = """
    WITH RECURSIVE line (origin, task_id) AS (
        SELECT t.task_id, t.task_id FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
        UNION SELECT l.origin, t.parent_id FROM line l CROSS JOIN tasks t ON t.task_id = l.task_id
        WHERE t.parent_id IS NOT NULL AND t.independent IS NULL
    )
"""
"""Defines `line`: each given task, paired with itself and with the ancestors of which it is not independent."""

_UNDONE: Final = f"""{_LINE}
    SELECT l.origin, l.task_id FROM line l CROSS JOIN tasks t ON t.task_id = l.task_id
    WHERE t.undo_began_at IS NOT NULL AND l.task_id != l.origin
"""  # noqa: S608 - a constant

_SHARERS: Final = f"""{_LINE}
    SELECT l.origin, c.task_id FROM line l CROSS JOIN tasks t ON t.task_id = l.task_id
    CROSS JOIN checkpoints c INDEXED BY checkpoints_child ON c.child_id = l.task_id
    CROSS JOIN tasks s ON s.task_id = c.task_id
    WHERE c.task_id != t.parent_id AND t.independent IS NULL AND s.undo_began_at IS NULL
      AND s.cancellation IS NULL AND (t.undo_began_at IS NULL OR l.task_id = l.origin)
"""  # noqa: S608 - a constant
"""Selects the tasks that have found a given task, or one of its ancestors, by its key, and still want its work."""


def undone_ancestors(rows: Rows, task_ids: Iterable[str]) -> dict[str, str]:
    """Map each of these tasks to an ancestor that has begun its `on_failure` steps, if it has one.

    A task is left out if another family still shares it by its key.
    """
    if not (found := _undone(rows, task_ids)):
        return found
    sharers = [(origin, sharer) for origin, sharer in rows(_SHARERS, (json.dumps(sorted(found)),))]
    refunded = _undone(rows, (sharer for _, sharer in sharers))
    shared = {origin for origin, sharer in sharers if sharer not in refunded}
    return {task_id: ancestor for task_id, ancestor in found.items() if task_id not in shared}


def refuse_if_undone(connection: Connection, task_id: str) -> None:
    """Raise `ActionRefused` if an ancestor of the task has begun its `on_failure` steps."""
    found = undone_ancestors(lambda sql, values: connection.execute(sql, values).fetchall(), [task_id])
    if found:
        raise ActionRefused(
            f"cannot resume task {task_id}: its ancestor {found[task_id]} has begun to run its undo steps, so "
            "this work may have been refunded. If it is still wanted, start a copy with `dura rerun`."
        )


def require_not_undone(tx: Transaction, task_id: str) -> None:
    """Raise as `refuse_if_undone` does, and keep the ancestors from beginning to undo until this commits."""
    if tx.is_remote:
        tx.lock_tasks(line_of(tx.connection, task_id))
    refuse_if_undone(tx.connection, task_id)


def line_of(connection: Connection, task_id: str) -> list[str]:
    """Return a task and the ancestors of which it is not independent."""
    sql = f"{_LINE} SELECT t.task_id FROM line l CROSS JOIN tasks t ON t.task_id = l.task_id"  # noqa: S608
    return [each for (each,) in connection.execute(sql, (json.dumps([task_id]),)).fetchall()]


def held_limit_keys(connection: Connection, task_id: str) -> set[str]:
    """Return the keys of the limits whose slots stay taken, by a task or its ancestors, while that task waits."""
    sql = f"""{_LINE}
        SELECT t.limit_key FROM line l CROSS JOIN tasks t ON t.task_id = l.task_id
        WHERE t.has_place = 1 AND t.limit_only_running IS NULL AND (t.limit_count = 1 OR l.task_id != l.origin)
    """  # noqa: S608 - a constant
    return {key for (key,) in connection.execute(sql, (json.dumps([task_id]),)).fetchall()}


def is_stopped_for_undoing(connection: Connection, task_id: str) -> bool:
    """Whether a task was cancelled with an ancestor that has yet to decide about its `on_failure` steps.

    That ancestor asks about the task's irreversible steps if their outcome is unknown. One that has restarted
    does not count, since it ignores the descendants of its earlier rounds.
    """
    sql = f"""{_LINE}
        SELECT 1 FROM line l CROSS JOIN tasks t ON t.task_id = l.origin CROSS JOIN tasks a ON a.task_id = l.task_id
        WHERE l.task_id != l.origin AND t.cancellation = COALESCE(a.cancellation, a.task_id) AND a.restarts = 0
          AND a.terminal_at IS NULL AND a.undo_began_at IS NULL AND COALESCE(a.ending, a.cancellation) IS NOT NULL
          AND (SELECT 1 FROM dura_calls c WHERE c.task_id = a.task_id AND c.undo_kind = ? LIMIT 1) IS NOT NULL
    """  # noqa: S608 - a constant
    return bool(connection.execute(sql, (json.dumps([task_id]), UndoKind.ON_FAILURE)).fetchall())


def _undone(rows: Rows, task_ids: Iterable[str]) -> dict[str, str]:
    chosen = sorted(set(task_ids))
    return {str(row[0]): str(row[1]) for row in rows(_UNDONE, (json.dumps(chosen),))} if chosen else {}
