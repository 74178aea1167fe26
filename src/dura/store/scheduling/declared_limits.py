"""Records since when pools have declared each `Limit` of a task name, and finds the tasks that have a stricter one.

A raised or removed limit applies only to the tasks that were spawned before a pool first declared it. A later
task with a stricter limit may come from newer code, which the web processes already run and the workers do not.

That time is in `dura_definitions.limits`, because the rows of ended pools are deleted, and a restart must not
move it. For the same reason, a limit that another one has replaced is remembered for a day: a pool that returns
with it that soon may be an old worker. After that day, it counts as a new limit.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from string import Formatter
from typing import Any, Final, NamedTuple

from dura.base.clock import add_seconds, from_text, to_text
from dura.base.runtime.lazy_dataclass import dataclass
from dura.db.connection import Connection
from dura.db.damaged_values import fetch
from dura.db.statement import with_fragments
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura
from dura.store.scheduling.concurrency_limits import drop_limit
from dura.store.spawning import task_rules

PAGE: Final = 200
"""Maximum number of tasks that one statement returns, and that one transaction changes."""

_REMEMBERED_SECONDS: Final = 86_400.0

_ANY_COUNT: Final = 2**63 - 1

_BACKLOG: Final = with_fragments("""
    SELECT enqueue_at, rowid, task_id, limit_key, limit_count FROM tasks INDEXED BY tasks_live
    WHERE task_name = ? AND @in_tasks_live AND enqueue_at BETWEEN ? AND ? AND (enqueue_at > ? OR @sorted_rowid > ?)
    AND limit_count <= ?
    ORDER BY enqueue_at, @sorted_rowid LIMIT +?
""")

_LIMITED: Final = """
    SELECT t.enqueue_at, t.rowid, t.task_id, t.limit_key, t.limit_count,
        (SELECT limits FROM dura_definitions d WHERE d.task_name = t.task_name)
    FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value WHERE t.limit_key IS NOT NULL
"""

type Setting = dict[str, Any] | None
"""The `key` and the `count` of a `Limit`, as they are stored, or None for a task that has no limit."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Declaration:
    """A setting that pools have declared for a task name."""

    limit: Setting
    since: str
    """When the first pool with this setting started."""
    is_applied: bool = False
    """Whether the tasks that were spawned until `since` have got the setting."""
    replaced_at: str | None = None
    """When all living pools had another setting, unless a pool has declared this one again."""


class BacklogTask(NamedTuple):
    """A task with its limit. The first two fields are its position in the backlog."""

    spawned_at: str
    row: int
    task_id: str
    limit_key: str | None
    limit_count: int | None


def read(connection: Connection) -> dict[str, list[Declaration]]:
    """Return the declarations by task name. A name whose column is damaged has none."""
    rows = fetch(connection, "SELECT task_name, limits FROM dura_definitions WHERE limits IS NOT NULL")
    return {name: _parse(text) for name, text in rows}


def is_settled(declarations: Sequence[Declaration], limit: Setting) -> bool:
    """Whether `limit` is applied and has replaced all other settings, so that a pool with it has nothing to do."""
    current = [(each.limit, each.is_applied) for each in declarations if each.replaced_at is None]
    return current == [(limit, True)]


def declare(tx: Transaction, limits: Mapping[str, Setting]) -> dict[str, list[Declaration]]:
    """Record the settings of a pool by task name, and return each name's declarations, with the pool's first."""
    tx.lock_name("dura_definitions")
    stored, found = read(tx.connection), {}
    forgotten_at = add_seconds(tx.now, -_REMEMBERED_SECONDS)
    for name, limit in limits.items():
        known = [each for each in stored.get(name, ()) if (each.replaced_at or tx.now) > forgotten_at]
        own = next((each for each in known if each.limit == limit), Declaration(limit=limit, since=tx.now))
        found[name] = [replace(own, replaced_at=None), *(each for each in known if each is not own)]
        _write(tx, name, found[name])
    return found


def record_applied(tx: Transaction, limits: Mapping[str, Setting]) -> None:
    """Record that all living pools of these task names have these settings, and that the backlogs have them too."""
    tx.lock_name("dura_definitions")
    stored = read(tx.connection)
    for name, limit in limits.items():
        declarations = [
            replace(each, is_applied=True, replaced_at=None)
            if each.limit == limit
            else replace(each, replaced_at=each.replaced_at or tx.now)
            for each in stored.get(name, ())
        ]
        _write(tx, name, declarations)


def of_pool(connection: Connection, pool_id: str) -> dict[str, Setting]:
    """Return a pool's settings by task name, including former names.

    A handler that does not belong to an application declares nothing, and neither does a damaged row.
    """
    found = {}
    for (text,) in fetch(connection, "SELECT definitions FROM dura_pools WHERE pool_id = ?", (pool_id,)):
        try:
            for name, definition in json.loads(text).items():
                if "limit" in definition:
                    found[name] = found[definition["was"] or name] = definition["limit"]
        except raised_by_dura(*UNREADABLE):
            return {}
    return found


def backlog(
    connection: Connection, name: str, declaration: Declaration, after: BacklogTask | None
) -> list[BacklogTask]:
    """Return the next page of the unfinished tasks that are older than a declaration, and have a lower count.

    The earliest come first. The database skips all other tasks, which is much quicker than to return them in pages.
    """
    time, row = ("", 0) if after is None else (after.spawned_at, after.row)
    max_count = _ANY_COUNT if declaration.limit is None else declaration.limit["count"] - 1
    values = (name, time, declaration.since, time, row, max_count, PAGE)
    return list(map(BacklogTask._make, fetch(connection, _BACKLOG, values)))


def is_stricter(task: BacklogTask, declarations: Sequence[Declaration]) -> bool:
    """Whether the first of a name's declarations removes a task's limit, or has its key and a higher count."""
    limit = declarations[0].limit
    if not isinstance(task.limit_key, str) or not isinstance(task.limit_count, int):
        return False
    if limit is None:
        return True
    # A task stores its key with the fields filled in, so a format such as `{tenant}` fits the keys of any other.
    has_new_key = any(
        each.limit and each.limit["key"] != limit["key"] and not each.replaced_at for each in declarations
    )
    parts = Formatter().parse(limit["key"])
    pattern = "".join(re.escape(text) + (".*" if field else "") for text, field, _, _ in parts)
    has_key = not has_new_key and re.fullmatch(pattern, task.limit_key, re.DOTALL) is not None
    return has_key and task.limit_count < limit["count"]


def apply_to_ended(tx: Transaction, task_ids: Sequence[str]) -> None:
    """Give locked tasks that are about to be requeued the raised or removed limit that the backlog has got."""
    if not task_ids:
        return
    for *columns, text in fetch(tx.connection, _LIMITED, (json.dumps(task_ids),)):
        task = BacklogTask(*columns)
        current = [each for each in _parse(text) if each.replaced_at is None]
        if len(current) != 1 or not current[0].is_applied or task.spawned_at > current[0].since:
            continue
        if is_stricter(task, current):
            if (limit := current[0].limit) is None:
                drop_limit(tx, task.task_id)
            else:
                tx.execute(
                    "UPDATE tasks SET limit_count = ? WHERE task_id = ?", (limit["count"], task.task_id)
                )


def _parse(text: str | None) -> list[Declaration]:
    try:
        return [_declaration(**each) for each in json.loads(text or "[]")]
    except raised_by_dura(*UNREADABLE):
        return []


def _declaration(*, limit: Setting, since: str, is_applied: bool, replaced_at: str | None) -> Declaration:
    return Declaration(
        limit=limit and {"key": str(limit["key"]), "count": int(limit["count"])},
        since=to_text(from_text(since)),
        is_applied=bool(is_applied),
        replaced_at=replaced_at and to_text(from_text(replaced_at)),
    )


def _write(tx: Transaction, name: str, declarations: Sequence[Declaration]) -> None:
    task_rules.write(tx, task_rules.Change(name, "limits", json.dumps(list(map(asdict, declarations)))))
