"""Finds tasks by name, state and metadata, for `app.find`.

Tasks are ordered by their ids, which begin with the time of the spawn. Unlike `enqueue_at`, an id is unique
and never changes, and unlike a rowid, it still marks a position after its task was removed.

No index covers names or metadata, so a search reads ranges of ids until its page is full. Each range is a
read of its own, so that no statement or snapshot lasts longer as the store grows.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final

from dura.base.argument_checks import check_integer, check_one_or_more_names, check_optional_name
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import LIVE, TERMINAL, State
from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.db.statement import with_fragments
from dura.errors import InvalidValue
from dura.records import FullTaskInfo
from dura.store.queries.task_info import full_infos
from dura.store.scheduling.concurrency_limits import IS_NEW_ARRIVAL
from dura.values.stored_json import decode

_RANGE: Final = 5_000
"""The most tasks that one statement examines."""

_BATCH: Final = 200
"""The most matching tasks that one read returns."""

_AFTER_ALL_IDS: Final = "\U0010ffff"

_HAS_ARRIVED: Final = f"""(state || '' = 'sleeping' AND limit_key IS NOT NULL AND (
    SELECT {IS_NEW_ARRIVAL} FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run
        WHERE t.task_id = tasks.task_id))"""  # noqa: S608 - a constant
"""SQL condition for a new task that is stored as sleeping until a claim requests its limit's slot.

`full_info` may report such a task as pending.
"""

_HAS_TIME: Final = "substr(task_id, 13, 1) = '7'"
"""SQL condition that a task id is a UUIDv7, like `_has_time`."""


def find(
    database: Backend,
    *,
    name: str | None,
    state: str | Iterable[str] | None,
    meta: Mapping[str, str],
    limit: int,
    before: str | None,
) -> list[FullTaskInfo]:
    """Return the page that `app.find` describes. The caller has checked `meta`."""
    search = _Search(name=check_optional_name(name, "name"), states=_states(state), meta=dict(meta))
    check_integer(limit, "limit", least=1)
    if before is not None and not (isinstance(before, str) and re.fullmatch("[0-9a-f]{32}", before)):
        raise InvalidValue(
            "`before` must be a full task id. Pass page[-1].task_id for the next page, or None for the first."
        )
    ids, page = _ids(database, search, before), list[FullTaskInfo]()
    while batch := list(islice(ids, min(limit - len(page), _BATCH))):
        page += database.read(partial(_still_matching, search=search, ids=batch))
    return page


@dataclass(frozen=True, kw_only=True, slots=True)
class _Search:
    name: str | None
    states: tuple[str, ...]
    """The states to match, or an empty tuple to match all states."""
    meta: dict[str, str]

    def condition(self) -> tuple[str, list[str]]:
        """Return the search's SQL condition and its parameters.

        The condition matches metadata only as substrings, so `has_entries` has to confirm each row. The
        databases' JSON functions cannot be used: they fail or stop at a NUL, and SQLite's paths cannot name
        every key.
        """
        terms, values = ["1 = 1"], list[str]()
        # `|| ''` stops the planner from using an index on these columns instead of the one that bounds the
        # scan.
        if self.name is not None:
            terms.append("task_name || '' = ?")
            values.append(self.name)
        if self.states:
            arrived = f" OR {_HAS_ARRIVED}" if State.PENDING in self.states else ""
            terms.append(f"(state || '' IN ({_marks(self.states)}){arrived})")
            values += self.states
        for text in (*self.meta.values(), *self.meta):
            # Match both spellings, because notice tasks store their metadata with non-ASCII characters
            # escaped.
            spellings = {json.dumps(text), json.dumps(text, ensure_ascii=False)}
            terms.append(f"({' OR '.join(['instr(meta, ?) > 0'] * len(spellings))})")
            values += spellings
        return " AND ".join(terms), values

    def has_entries(self, meta: object) -> bool:
        return all(isinstance(meta, dict) and meta.get(key) == value for key, value in self.meta.items())

    def confirms(self, stored_meta: str | None) -> bool:
        return not self.meta or self.has_entries(decode(stored_meta))


def _states(state: str | Iterable[str] | None) -> tuple[str, ...]:
    states = check_one_or_more_names(state, "state") or ()
    for each in states:
        if each not in tuple(State):
            raise InvalidValue(
                f"state must be one of {', '.join(State)}, or a list of them, not {each[:50]!r}"
            )
    return tuple(State(each).value for each in states)


def _ids(database: Backend, search: _Search, before: str | None) -> Iterator[str]:
    """Yield the ids of the matching tasks, newest first. The random ids of dura 1.3.0 come last."""
    if (
        search.states
        and (few := database.read_without_snapshot(partial(_by_state, search=search))) is not None
    ):
        older = (each for each in few if before is None or _position(each) < _position(before))
        yield from sorted(older, key=_position, reverse=True)
    elif before is not None and not _has_time(before):
        yield from _walk(database, search, before, f"NOT {_HAS_TIME}")
    elif database.read_without_snapshot(_has_random_ids):
        yield from _walk(database, search, before or _AFTER_ALL_IDS, _HAS_TIME)
        yield from _walk(database, search, _AFTER_ALL_IDS, f"NOT {_HAS_TIME}")
    else:
        yield from _walk(database, search, before or _AFTER_ALL_IDS, "1 = 1")


def _by_state(connection: Connection, search: _Search) -> list[str] | None:
    """Return all matching ids by using the index of live or of ended tasks.

    Return None if the states need both indexes, or if the index has more than `_RANGE` candidates.
    """
    keys: tuple[str, ...] = ()
    if set(search.states) <= set(LIVE):
        source = "tasks INDEXED BY tasks_live WHERE @in_tasks_live"
        if search.name is not None:
            source, keys = f"{source} AND task_name = ?", (search.name,)
    elif set(search.states) <= set(TERMINAL):
        keys = search.states
        source = (
            f"tasks INDEXED BY tasks_terminal WHERE terminal_at IS NOT NULL AND state IN ({_marks(keys)})"
        )
    else:
        return None
    if connection.execute(with_fragments(f"SELECT 1 FROM {source} LIMIT 1 OFFSET {_RANGE}"), keys).fetchall():  # noqa: S608 - constants
        return None
    condition, values = search.condition()
    sql = with_fragments(f"SELECT task_id, meta FROM {source} AND {condition}")  # noqa: S608 - constants
    rows = connection.execute(sql, (*keys, *values)).fetchall()
    return [task_id for task_id, meta in rows if search.confirms(meta)]


def _has_random_ids(connection: Connection) -> bool:
    """Return whether the store has task ids that are not UUIDv7.

    Such ids tend to sort outside the narrow range of UUIDv7 ids, so only the lowest and highest id are
    checked.
    """
    sql = "SELECT (SELECT min(task_id) FROM tasks), (SELECT max(task_id) FROM tasks)"
    return any(each is not None and not _has_time(each) for each in connection.execute(sql).fetchall()[0])


def _walk(database: Backend, search: _Search, below: str, kind_of_id: str) -> Iterator[str]:
    while below:
        ids, below = database.read_without_snapshot(
            partial(_next_range, search=search, below=below, kind_of_id=kind_of_id)
        )
        yield from ids


def _next_range(
    connection: Connection, search: _Search, below: str, kind_of_id: str
) -> tuple[list[str], str]:
    """Return the matching ids in the next range under `below`, and the next `below`, which is empty at the end."""
    sql = f"SELECT task_id FROM tasks WHERE task_id < ? ORDER BY task_id DESC LIMIT 1 OFFSET {_RANGE - 1}"  # noqa: S608 - a constant
    end = connection.execute(sql, (below,)).fetchall()
    lowest = end[0][0] if end else ""
    condition, values = search.condition()
    sql = f"""
        SELECT task_id, meta FROM tasks WHERE task_id < ? AND task_id >= ? AND {kind_of_id} AND {condition}
        ORDER BY task_id DESC LIMIT {_BATCH}
    """  # noqa: S608 - constants
    rows = connection.execute(sql, (below, lowest, *values)).fetchall()
    ids = [task_id for task_id, meta in rows if search.confirms(meta)]
    return ids, rows[-1][0] if len(rows) == _BATCH else lowest


def _still_matching(connection: Connection, search: _Search, ids: list[str]) -> list[FullTaskInfo]:
    """Read the tasks with these ids, and return those that still match the search.

    Since the ids were found, a task may have changed state, been removed, or been debounced with other
    metadata.
    """
    return [
        info
        for info in full_infos(connection, ids)
        if (not search.states or info.state in search.states) and search.has_entries(info.meta)
    ]


def _position(task_id: str) -> tuple[bool, str]:
    return _has_time(task_id), task_id


def _has_time(task_id: str) -> bool:
    """Whether the id is a UUID of version 7."""
    return task_id[12:13] == "7"


def _marks(values: tuple[str, ...]) -> str:
    return ", ".join("?" * len(values))
