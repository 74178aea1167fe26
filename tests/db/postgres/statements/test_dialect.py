"""Each word that is replaced for PostgreSQL means there what it means in SQLite."""

import re
from contextlib import closing
from typing import Final

import pytest

from dura import DurableEngine
from dura.base.text.case_folding import search
from dura.db.damaged_values import TABLES, columns_of
from dura.db.postgres.dialect import SPELLINGS, translate
from dura.db.sqlite.schema.versions import newest_schema
from support.stores.stores import rows

pytestmark = pytest.mark.server

QUERIES: Final = [
    "SELECT count(*) FROM tasks\nINDEXED BY tasks_live WHERE terminal_at IS NULL",
    "SELECT count(*) FROM main.tasks",
    "SELECT count(*) FROM runs r CROSS JOIN\ntasks t ON t.task_id = r.task_id CROSS JOIN waits",
    "SELECT a +b FROM (SELECT 1 AS a, 2 AS b, 'x' AS c) t WHERE +c = 'x' AND (+t.c = 'x' OR\n+c = 'y')",
    "SELECT 1 UNION ALL SELECT 1 LIMIT +1",
    "SELECT a IS b, a IS  NULL, a IS NOT NULL, 1 IS a FROM (SELECT 0 + NULL AS a, 0 + NULL AS b) t",
    r"SELECT 'Ab' LIKE 'a_', 'Ab' LIKE 'a\_' ESCAPE '\'",
    "SELECT 'a_[b' GLOB ?, 'ab[b' GLOB ?, 'A_[b' GLOB ?",
    "SELECT CAST('Ab' AS BLOB) REGEXP 'aB', CAST('Ab' AS BLOB) REGEXP 'ba'",
    "SELECT group_concat(a, '-') FROM (SELECT 'x' AS a UNION ALL SELECT 'x') t",
    "SELECT char(10)",
    "SELECT instr('abc', 'c')",
    "SELECT CAST('9223372036854775807' AS INTEGER)",
    """SELECT json_extract(value, '$.a'), json_valid('{'), json_type('{}'), json_quote('a') FROM json_each('[{"a": "b"}]')""",
]
"""One for each rule, in their order."""


def test_each_rule_has_a_query_with_the_same_result_in_both_databases(
    engine: DurableEngine, path: str
) -> None:
    with closing(newest_schema()) as file:
        file.create_function("regexp", 2, search)
        for (rule, _), query in zip(SPELLINGS, QUERIES, strict=True):
            values = ["a_[[]*"] * query.count("?")
            assert rule.search(query)
            assert rows(path, query, *values) == file.execute(query, values).fetchall(), query


def test_no_rule_names_a_table_a_column_or_an_index() -> None:
    with closing(newest_schema()) as file:
        names = {name for (name,) in file.execute("SELECT name FROM sqlite_master")}
        names |= {"rowid", *(column.name for table in TABLES for column in columns_of(file, table))}
    names.remove("each")  # A column of the audit log. The rule with this word is about `json_each`.
    assert not names & set(re.findall(r"\w+", " ".join(f"{rule.pattern} {word}" for rule, word in SPELLINGS)))


def test_quoted_text_and_comments_stay_as_they_are() -> None:
    untouched = """'? LIKE :a %' AS "char(?)" -- main.?\n"""
    assert translate(f"SELECT {untouched}, :b, :a::text, :b") == (
        f"SELECT {untouched}, $1, $2::text, $3".encode(),
        ("b", "a", "b"),
    )
