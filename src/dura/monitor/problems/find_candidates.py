"""Cheaply searches many live tasks for the few that may be blocked, so that only those are read in full.

A deadlock is a cycle of waits, and waits for children cannot form a cycle by themselves. So every deadlock
contains one of two things:

- A limit key whose holder waits for tasks, while a task that is awaited is queued for that key.
- A task that waits for another task that is not its child.

A search that reaches its limit sets `tx.truncated`.
"""

import json
from collections.abc import Sequence
from typing import Final

from dura.base.reserved_names import AWAITED, CHILDREN_ENDED, ENDED, LIMIT_EVENT
from dura.base.wait_traits import FOR_TASKS, sql_list
from dura.db.read_transaction import ReadTransaction
from dura.store.queries.decode_rows import LAST_CHARACTER

_MAX_SEARCHED_KEYS: Final = 5_000
_MAX_SEARCHED_ROWS: Final = 10_000
"""Maximum number of rows searched among the waits for tasks, and among the children of one group."""

_MAX_KEYS: Final = 300
_MAX_PARENTS: Final = 300
_MAX_FOUND_TASKS: Final = 1_000

_LONG_LINE: Final = 10
_MAX_GENERATIONS: Final = 100


_WAITS_FOR_TASKS: Final = f"""
    (SELECT 1 FROM waits x WHERE x.task_id = t.task_id AND x.kind IN {sql_list(FOR_TASKS)} LIMIT 1) IS NOT NULL
"""  # noqa: S608 - constants

_IS_AWAITED: Final = (
    f"(SELECT 1 FROM waits x WHERE x.task_id = t.task_id AND x.step_name = '{AWAITED}') IS NOT NULL"  # noqa: S608
)

_KEYS: Final = f"""
    WITH RECURSIVE found (name) AS (
        SELECT min(event_name) FROM waits WHERE event_name >= :first
        UNION ALL SELECT (SELECT min(event_name) FROM waits WHERE event_name > found.name) FROM found WHERE name < :last
    )
    SELECT name, CASE
        WHEN (SELECT 1 FROM waits WHERE event_name = found.name LIMIT 1 OFFSET {_LONG_LINE - 1}) IS NOT NULL THEN 1
        WHEN (SELECT 1 FROM tasks t
              WHERE t.limit_key = (SELECT subject FROM waits WHERE event_name = found.name LIMIT 1)
              AND t.has_place = 1 AND t.terminal_at IS NULL AND {_WAITS_FOR_TASKS} LIMIT 1) IS NOT NULL
        THEN (SELECT 1 FROM waits w CROSS JOIN tasks t ON t.task_id = w.task_id
              WHERE w.event_name = found.name AND (t.parent_id IS NOT NULL OR {_IS_AWAITED}) LIMIT 1) END
    FROM found WHERE name < :last LIMIT :most
"""  # noqa: S608 - constants
"""SQL for the event of each limit key that tasks wait for, and whether that key is a suspect.

It is a skip scan from one key to the next, so its cost does not grow with the number of waits per key.
"""

_WAITS: Final = (
    "SELECT task_id, subject FROM waits WHERE event_name >= ? AND event_name < ? ORDER BY event_name LIMIT ?"
)

_CHILDREN: Final = """
    SELECT task_id, state, limit_key, has_place FROM tasks WHERE parent_id = ? AND parent_step = ?
        AND terminal_at IS NULL LIMIT ?
"""


def keys(tx: ReadTransaction) -> tuple[list[str], bool]:
    """Return the event names of the limit keys that tasks wait for, and whether the list is complete.

    If there are many keys, only those that have many waiting tasks or may be part of a deadlock are returned.
    """
    rows = tx.rows(
        _KEYS, {"first": LIMIT_EVENT, "last": LIMIT_EVENT + LAST_CHARACTER, "most": _MAX_SEARCHED_KEYS + 1}
    )
    events = [event for event, is_suspect in rows if is_suspect or len(rows) <= _MAX_KEYS]
    tx.truncated |= len(rows) > _MAX_SEARCHED_KEYS or len(events) > _MAX_KEYS
    return events[:_MAX_KEYS], len(rows) <= _MAX_KEYS


def waiting_for_non_children(tx: ReadTransaction) -> list[str]:
    """Return the tasks that wait for a task which is not their child, and which waits for tasks too."""
    rows = tx.rows(
        f"""
        SELECT w.task_id FROM ({_WAITS}) w CROSS JOIN tasks t ON t.task_id = w.subject
        WHERE COALESCE(t.parent_id, '') != w.task_id AND {_WAITS_FOR_TASKS} LIMIT ?
        """,  # noqa: S608 - constants
        (ENDED, ENDED + LAST_CHARACTER, _MAX_SEARCHED_ROWS, _MAX_FOUND_TASKS + 1),
    )
    searched = tx.count_up_to(
        _MAX_SEARCHED_ROWS + 1,
        "waits WHERE event_name >= ? AND event_name < ? ORDER BY event_name",
        (ENDED, ENDED + LAST_CHARACTER),
    )
    tx.truncated |= searched > _MAX_SEARCHED_ROWS or len(rows) > _MAX_FOUND_TASKS
    return [row[0] for row in rows]


def waiting_children(tx: ReadTransaction, groups: Sequence[tuple[str, str]]) -> list[str]:
    """Return the ids of the children that wait for other tasks, plus one waiting child for each limit key.

    `groups` has pairs of a parent's id and the step that spawned the children.
    """
    rows = tx.rows_for_each(
        f"""
        SELECT min(t.task_id) FROM ({_CHILDREN}) t
        WHERE t.state = 'sleeping' AND (t.limit_key IS NOT NULL AND COALESCE(t.has_place, 0) = 0 OR {_WAITS_FOR_TASKS})
        GROUP BY CASE WHEN COALESCE(t.has_place, 0) = 0 AND t.limit_key IS NOT NULL THEN t.limit_key
            ELSE t.task_id END LIMIT ?
        """,  # noqa: S608 - constants
        [(*group, _MAX_SEARCHED_ROWS, _MAX_FOUND_TASKS + 1) for group in groups],
    )
    sizes = tx.counts(
        "SELECT count(*) FROM (SELECT 1 FROM tasks WHERE parent_id = ? AND parent_step = ? AND terminal_at "
        "IS NULL LIMIT ?) t",
        [(*group, _MAX_SEARCHED_ROWS + 1) for group in groups],
    )
    tx.truncated |= len(rows) > _MAX_FOUND_TASKS or any((size or 0) > _MAX_SEARCHED_ROWS for size in sizes)
    return [row[0] for row in rows]


def behind(tx: ReadTransaction, task_ids: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the ids of these tasks and of all tasks that may wait for them, directly or indirectly.

    Also return the event names of the limit keys that any of those tasks holds.
    """
    found = dict.fromkeys(task_ids)
    events: dict[str, None] = {}
    for _ in range(_MAX_GENERATIONS):
        if not task_ids or len(found) > _MAX_FOUND_TASKS:
            break
        rows = tx.rows(
            f"""
            SELECT t.task_id, t.parent_id, CASE WHEN t.has_place = 1 THEN t.limit_key END, {_IS_AWAITED}
            FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
            """,  # noqa: S608 - a constant
            (json.dumps(task_ids),),
        )
        events.update({f"{LIMIT_EVENT}{key}": None for _, _, key, _ in rows if key is not None})
        waiters = tx.rows_for_each(
            "SELECT task_id FROM waits WHERE event_name = ? LIMIT ?",
            [(f"{ENDED}{task_id}", _MAX_PARENTS) for task_id, _, _, is_awaited in rows if is_awaited],
        )
        others = dict.fromkeys([*(row[1] for row in rows), *(row[0] for row in waiters)])
        task_ids = [each for each in others if each is not None and each not in found]
        found.update(dict.fromkeys(task_ids))
    return list(found), list(events)[:_MAX_KEYS]


def first_parents(tx: ReadTransaction) -> tuple[list[str], bool]:
    """Return some of the tasks that wait for their children or for another task, and whether these are all."""
    kinds = [
        tx.rows(_WAITS, (prefix, prefix + LAST_CHARACTER, _MAX_PARENTS + 1))
        for prefix in (CHILDREN_ENDED, ENDED)
    ]
    return [row[0] for rows in kinds for row in rows], all(len(rows) <= _MAX_PARENTS for rows in kinds)
