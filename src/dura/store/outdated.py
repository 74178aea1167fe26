"""Finds outdated tasks, whose requeue may repeat or overwrite the work of a later task.

A task is outdated if a later task has taken over its idempotency key (see `keys`). A task without a key is
judged by its nearest ancestor that was given one. A child that still holds a key is not outdated, since the
later task may share that child.

Undoing is never outdated. A task with undo steps left to run is therefore exempt, and a task that an undo
step spawned is not judged by its ancestors.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from dura.store.keys import HAS_PASSED_KEY
from dura.store.lookup import is_undone

MAY_BE_OUTDATED: Final = f"""
    (t.state || '' IN ('failed', 'cancelled') AND (t.parent_id IS NOT NULL OR {HAS_PASSED_KEY}))
"""
"""SQL for a cheap filter on the task `t`: if it is false, the task need not be passed to `outdated_tasks`."""

_MAX_GENERATIONS: Final = 20

_TASKS: Final = f"""
    SELECT t.task_id, {HAS_PASSED_KEY} AS has_passed_key, t.ending,
           CASE WHEN t.independent IS NULL AND t.idempotency_key IS NULL THEN t.parent_id END
    FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
"""  # noqa: S608 - a constant


def outdated_tasks(
    rows: Callable[[str, Sequence[Any]], Iterable[Any]], task_ids: Iterable[str], *, undoes: bool = True
) -> dict[str, str]:
    """Map each outdated task to the task that lost its idempotency key, which is itself or an ancestor.

    Args:
        rows: Runs a query and returns its rows.
        task_ids: The tasks to check.
        undoes: False if the tasks are to resume instead of running their remaining undo steps.
    """
    found: dict[str, str] = {}
    reached = {task_id: task_id for task_id in task_ids}
    for generation in range(_MAX_GENERATIONS + 1):
        if not reached:
            break
        passed, parents = set(), {}
        tasks = rows(_TASKS, (json.dumps(sorted(set(reached.values()))),))
        for task_id, has_passed_key, ending, parent_id in tasks:
            if generation == 0 and undoes and ending and not is_undone(ending):
                continue
            if has_passed_key:
                passed.add(task_id)
            elif parent_id:
                parents[task_id] = str(parent_id)
        found |= {task_id: at for task_id, at in reached.items() if at in passed}
        reached = {task_id: parents[at] for task_id, at in reached.items() if at in parents}
    return found
