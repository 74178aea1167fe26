"""Finds the tasks whose parent has undone its steps. If they resume, they may do work that is no longer wanted."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from dura.records.outcomes import Ending

_MAX_GENERATIONS: Final = 20

_TASKS: Final = """
    SELECT t.task_id, CASE WHEN t.independent IS NULL THEN t.parent_id END, t.ending
    FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
"""
"""Selects each task's parent and `ending`.

A task that an undo step spawned is part of the undoing, so its parent is ignored.
"""


def undone_parents(
    rows: Callable[[str, Sequence[Any]], Iterable[Any]], task_ids: Iterable[str]
) -> dict[str, str]:
    """Map each of these tasks to its nearest ancestor that has begun its `on_failure` steps, if there is one.

    `rows` is a function that runs a query and returns its rows.
    """
    found: dict[str, str] = {}
    reached = {task_id: task_id for task_id in task_ids}
    for generation in range(_MAX_GENERATIONS + 1):
        if not reached:
            break
        tasks = list(rows(_TASKS, (json.dumps(sorted(set(reached.values()))),)))
        undone = {row[0] for row in tasks if generation and _was_undone(row[2])}
        parents = {row[0]: str(row[1]) for row in tasks if row[1] and row[0] not in undone}
        found |= {task_id: at for task_id, at in reached.items() if at in undone}
        reached = {task_id: parents[at] for task_id, at in reached.items() if at in parents}
    return found


def _was_undone(text: str | None) -> bool:
    ending = Ending.if_readable(text)
    return ending is not None and not ending.only_exits and (ending.is_undone or not ending.is_intact)
