"""Finds failed tasks of schedules that are superseded, which means that later tasks have done their work.

For example, a poll that failed once and has succeeded since should raise no alarm.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from dura.db.connection import Row
from dura.db.reading import ReadTransaction
from dura.store.queries.rows import by_column
from dura.store.queries.schedules import schedules_named

_LATER: Final = 2
"""The number of later tasks that must complete to supersede a failed task.

One is too few, because the next night's report does not make up for a missing report.
"""

_COMPLETED_SINCE: Final = """
    SELECT f.task_id FROM json_each(?) pick CROSS JOIN tasks f ON f.task_id = pick.value
    WHERE f.ending IS NULL AND (
        SELECT count(*) FROM json_each(?) later CROSS JOIN tasks t ON t.task_id = later.value
        WHERE +t.state = 'completed' AND t.first_started_at > f.terminal_at AND t.task_name = f.task_name
            AND t.params = f.params) >= ?
"""
"""SQL for the ids of the failed tasks after which enough tasks with the same name and params completed.

Tasks with an `ending` are excluded, because they have run undo steps or may still have to.
"""


def superseded(tx: ReadTransaction, tasks: Iterable[Row]) -> set[str]:
    """Return the ids of the failed tasks whose work later tasks of the same schedule have done.

    Each row needs `task_id` and `schedule`. Only scheduled tasks are known to repeat one job. Two other tasks
    with equal arguments may be two separate payments.
    """
    failed = by_column((row for row in tasks if row["schedule"] is not None), "schedule")
    values = [
        (
            json.dumps([str(row["task_id"]) for row in failed[each.name]]),
            json.dumps([task.task_id for task in each.recent]),
            _LATER,
        )
        for each in schedules_named(tx, failed)
    ]
    return {row[0] for row in tx.rows_for_each(_COMPLETED_SINCE, values)}
