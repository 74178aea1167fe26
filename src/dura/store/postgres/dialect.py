"""Translates the shared statements, which are written for SQLite. Functions that only SQLite has are in dialect.sql."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from dura.store.postgres.counters import STATEMENTS

_SPELLINGS: Final = [
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        # The condition of this index, as the first migration spells it.
        (r"(?s)(INDEXED BY tasks_live\b.*?terminal_at) IS NULL", r"\1 || '' IS NULL"),
        # Look up each row. Without OFFSET, the planner may hash the whole table instead.
        (r"(EXISTS \(SELECT 1 FROM \w+ WHERE task_id = \w+\.task_id)\)", r"\1 OFFSET 0)"),
        # Find rows by their key. For this order, the planner may walk the whole table by rowid instead.
        (r"(WHERE (?:task_id|parent_id|limit_key) = \?.* ORDER BY rowid)", r"\1 + 0"),
        (r"(w\.event_name) = \?(.* ORDER BY) w\.rowid", r"\1 = ANY (ARRAY[?])\2 \1, w.rowid"),
        (r" INDEXED BY \w+|\bmain\.", ""),
        (r"CROSS JOIN(?= \w+(?: \w+)?\s+ON\b)", "JOIN"),
        # No index is to be used for this column.
        (r"(?<=[\s(])\+([a-z_.]+)", r"(\1 || '')"),
        (r"\bIS (?!NULL|NOT\b)", "IS NOT DISTINCT FROM "),
        (r"\bLIKE\b", "ILIKE"),
        (r"\bGLOB (:\w+)", r"LIKE glob_as_like(\1)"),
        (r"\bgroup_concat\(", "string_agg("),
        (r"\bchar\(", "chr("),
        (r"\binstr\(", "strpos("),
        (r"\bAS INTEGER\)", "AS bigint)"),
        (r"CAST\(([\w.]+) AS BLOB\)", r"convert_to(\1, 'UTF8')"),
        (r"\bjson_(?=(?:array|each|extract|quote|type|valid)\()", "sqlite_json_"),
        (r"^PRAGMA auto_vacuum$", "SELECT 0"),
        (
            r"^PRAGMA table_info\((\w+)\)$",
            "SELECT attnum, attname, CASE atttypid WHEN 'bigint'::regtype THEN 'INTEGER' ELSE 'TEXT' END, attnotnull, NULL, 0 "
            r"FROM pg_attribute WHERE attrelid = '\1'::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum",
        ),
    )
]

_QUOTED: Final = re.compile(r"""('[^']*'|"[^"]*"|--[^\n]*)""")
_PLACEHOLDER: Final = re.compile(r"\?|(?<![:\w]):([A-Za-z_]\w*)")


@lru_cache(1024)
def translate(sql: str) -> tuple[bytes, tuple[str, ...]]:
    """A shared statement for PostgreSQL, with `$1`, `$2` and so on for the values; and the names of the values, if they have names."""
    # The backslash is the default. With `standard_conforming_strings = off`, it would escape the quote.
    parts = _QUOTED.split(STATEMENTS.get(sql, sql).replace(r" ESCAPE '\'", ""))
    for pattern, replacement in _SPELLINGS:
        parts[::2] = [pattern.sub(replacement, part) for part in parts[::2]]
    names: list[str] = []

    def number(placeholder: re.Match[str]) -> str:
        names.append(placeholder[1])
        # Nothing else would tell the server the type of this one.
        untyped = placeholder.string.startswith((" IS NULL", " IS NOT NULL"), placeholder.end())
        return f"${len(names)}{'::text' if untyped else ''}"

    parts[::2] = [_PLACEHOLDER.sub(number, part) for part in parts[::2]]
    return "".join(parts).encode(), tuple(filter(None, names))


def with_percent_signs(sql: str) -> tuple[str, tuple[str, ...]]:
    """A statement with `%s` in place of each `?` and `:name`, and the names."""
    parts = _QUOTED.split(sql.replace("%", "%%"))
    names = tuple(name for part in parts[::2] for name in _PLACEHOLDER.findall(part) if name)
    parts[::2] = [_PLACEHOLDER.sub("%s", part) for part in parts[::2]]
    return "".join(parts), names
