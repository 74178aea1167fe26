"""Statements that differ between the databases, because a plan, a lock or a counter does.

All others are written once, for SQLite, and `postgres/dialect.py` replaces the words that PostgreSQL spells differently.
"""

from __future__ import annotations

from functools import cache
from string import Template
from typing import Final, Self


class Statement(str):
    """A statement for each database. As a string it is SQLite's, so pass it on whole: a longer string made of it has lost the other."""

    __slots__ = ("postgres",)

    postgres: str

    def __new__(cls, *, sqlite: str, postgres: str) -> Self:
        """Both take the same values."""
        statement = super().__new__(cls, sqlite)
        statement.postgres = postgres
        return statement


_FRAGMENTS: Final = {
    # The condition of the index `tasks_live`. A server uses the index only for statements that spell it as the migration does.
    "in_tasks_live": Statement(sqlite="terminal_at IS NULL", postgres="terminal_at || '' IS NULL"),
    # For ORDER BY, when the rows are found by a key. A server might walk the whole table by rowid instead.
    "sorted_rowid": Statement(sqlite="rowid", postgres="rowid + 0"),
    # Ends a subquery of EXISTS. A server might hash the whole table instead.
    "for_each_row": Statement(sqlite="", postgres="OFFSET 0"),
    # The waits `w` for one event, the oldest first. A server might walk all waits by rowid instead.
    "of_event": Statement(sqlite="w.event_name = ?", postgres="w.event_name = ANY (ARRAY[?])"),
    "wait_order": Statement(sqlite="w.rowid", postgres="w.event_name, w.rowid"),
    # Lock the tasks `t`, and leave out those that are locked. A server cannot do that in an outer join, which finds damage in a file.
    "join_to_lock": Statement(sqlite="LEFT JOIN", postgres="JOIN"),
    "skip_locked": Statement(sqlite="", postgres="FOR UPDATE OF t SKIP LOCKED"),
    # A column that locks the task `t`. It is false if another transaction has locked the task, or has changed it during the statement.
    "got_lock": Statement(
        sqlite="1",
        postgres="(SELECT 1 FROM tasks l WHERE l.task_id = t.task_id AND l.xmin = t.xmin FOR UPDATE SKIP LOCKED) IS NOT NULL",
    ),
    # Text as bytes. In a file it may not be UTF-8.
    "strategy_bytes": Statement(
        sqlite="CAST(retry_strategy AS BLOB)", postgres="convert_to(retry_strategy, 'UTF8')"
    ),
    "outcome_bytes": Statement(sqlite="CAST(state AS BLOB)", postgres="convert_to(state, 'UTF8')"),
}


class _Template(Template):
    delimiter = "@"


@cache
def with_fragments(sql: str) -> Statement:
    """The statement with each database's fragment in place of each `@name`."""
    return Statement(
        sqlite=_Template(sql).substitute(_FRAGMENTS),
        postgres=_Template(sql).substitute({name: each.postgres for name, each in _FRAGMENTS.items()}),
    )


def for_postgres(sql: str) -> str:
    """A `Statement`'s text for a server. Any other string is for both databases."""
    return sql.postgres if isinstance(sql, Statement) else sql
