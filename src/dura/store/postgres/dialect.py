"""Replaces the words of shared statements that PostgreSQL spells differently. Functions that only SQLite has are in dialect.sql.

No rule knows a table, a column or an index. Where more than a word differs, the statement says so (see `store/core/statement.py`).
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

SPELLINGS: Final = [
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        (r"\s+INDEXED\s+BY\s+\w+", ""),
        (r"\bmain\.", ""),
        (r"\bCROSS\s+JOIN(?=\s+\w+(?:\s+\w+)?\s+ON\b)", "JOIN"),
        # The unary plus before a text, which keeps an index from being used.
        (r"(\(\s*|\b(?:WHERE|AND|OR|ON|NOT)\s+)\+([a-z_.]+)", r"\1(\2 || '')"),
        (r"\bIS\s+(?!\s|NULL\b|NOT\b)", "IS NOT DISTINCT FROM "),
        (r"\bLIKE\b", "ILIKE"),
        (r"\bGLOB\s+(:\w+|\?)", r"LIKE glob_as_like(\1)"),
        (r"\bAS\s+BLOB\)\s+REGEXP\b", "AS text) ~*"),
        (r"\bgroup_concat\(", "string_agg("),
        (r"\bchar\(", "chr("),
        (r"\binstr\(", "strpos("),
        (r"\bAS\s+INTEGER\b", "AS bigint"),
        (r"\bjson_(?=(?:array|each|extract|quote|type|valid)\()", "sqlite_json_"),
    )
]

_QUOTED: Final = re.compile(r"""('[^']*'|"[^"]*"|--[^\n]*)""")
_PLACEHOLDER: Final = re.compile(r"\?|(?<![:\w]):([A-Za-z_]\w*)")


@lru_cache(1024)
def translate(sql: str) -> tuple[bytes, tuple[str, ...]]:
    """A shared statement for PostgreSQL, with `$1`, `$2` and so on for the values; and the names of the values, if they have names."""
    # The backslash is the default. With `standard_conforming_strings = off`, it would escape the quote.
    parts = _QUOTED.split(sql.replace(r" ESCAPE '\'", ""))
    for pattern, replacement in SPELLINGS:
        parts[::2] = [pattern.sub(replacement, part) for part in parts[::2]]
    names: list[str] = []

    def number(placeholder: re.Match[str]) -> str:
        names.append(placeholder[1])
        # Nothing else would tell the server the type of this one.
        untyped = placeholder.string.startswith((" IS NULL", " IS NOT NULL"), placeholder.end())
        return f"${len(names)}{'::text' if untyped else ''}"

    parts[::2] = [_PLACEHOLDER.sub(number, part) for part in parts[::2]]
    return "".join(parts).encode(), tuple(filter(None, names))
