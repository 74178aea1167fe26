"""SQL that finds the tasks with a top-level parameter of a given value, for the filter field `param`.

The databases disagree about JSON paths with dots or quotes, and about the types and the precision of the
values that they extract. So the entry is compared as text. To learn whether it stands at the top level, the
expression gives the entry a plain name, and asks the database whether the object has a key of that name.

A parameter of a union such as `date | str` is stored with the name of its type as a tag: `{"$str": "abc"}`.
The filter does not know the tag, so it extracts that object and compares the text after the first key.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from string import ascii_lowercase
from typing import Final

from dura.records.param_entries import Member, visible_members
from dura.redaction import Redaction
from dura.store.queries.text_search import Binder

_FOUND: Final = "__entry_found_by_filter__"
"""The name that a matching entry has while the expression is evaluated."""

_LOWER_CASE_TYPES: Final = ("str", "int", "float", "bool", "bytes", "date", "time", "datetime", "timedelta")
"""The tags that begin with a lower-case letter. Other such keys are the application's data, like `$gt`."""


def has_param(entry: str, redaction: Redaction | None, bind: Binder) -> str:
    """Return an expression that is true if the task `t` has the parameter `NAME=VALUE`.

    Raises:
        InvalidValue: As from `visible_members`.
    """
    members = visible_members(entry, redaction)
    # One search for the value alone rules out most rows, whether the value has a tag or not.
    # A number's text is a part of its string's text, so it finds both.
    literals = [member.value for member in members if not member.value.startswith('"')]
    values = dict.fromkeys(literals or (member.value for member in members))
    return f"""
        CASE WHEN {_in_params(values, bind)} THEN
            CASE WHEN {_has_plain(members, bind)} THEN TRUE ELSE {_has_tagged(members, bind)} END
        END
    """


def _in_params(texts: Iterable[str], bind: Binder) -> str:
    return " OR ".join(f"instr(t.params, {bind(text)}) > 0" for text in texts)


def _has_plain(members: Sequence[Member], bind: Binder) -> str:
    texts: list[str] = []
    for name, value in members:
        # A number ends only at the next delimiter, or 1234 would match 12345.
        texts += [f"{name}: {value}{end}" for end in (("",) if value.endswith('"') else (",", "}"))]
    renamed = "t.params"
    for text in texts:
        replacement = f'"{_FOUND}": 0{text[-1] if text[-1] in ",}" else ""}'
        renamed = f"replace({renamed}, {bind(text)}, {bind(replacement)})"
    return f"""
        CASE WHEN {_in_params(texts, bind)} THEN
            CASE WHEN json_valid({renamed}) THEN json_type({renamed}, '$.{_FOUND}') IS NOT NULL END
        END
    """


def _has_tagged(members: Sequence[Member], bind: Binder) -> str:
    starts = dict.fromkeys(f'{member.name}: {{"$' for member in members)
    renamed, replacement = "t.params", f'"{_FOUND}": {{"$'
    for start in starts:
        renamed = f"replace({renamed}, {bind(start)}, {bind(replacement)})"
    tags = ", ".join(bind(f'{{"${name}"') for name in _LOWER_CASE_TYPES)
    ends = ", ".join(bind(f"{member.value}}}") for member in members)
    key_end = bind('":')
    # Only SQLite removes the space after the colon from an object that it extracts.
    return f"""
        CASE WHEN {_in_params(starts, bind)} THEN CASE WHEN json_valid({renamed}) THEN (
            SELECT ltrim(substr(p.tagged, instr(p.tagged, {key_end}) + 2)) IN ({ends})
               AND (instr('{ascii_lowercase}', substr(p.tagged, 4, 1)) = 0
                    OR substr(p.tagged, 1, instr(p.tagged, {key_end})) IN ({tags}))
            FROM (SELECT json_extract({renamed}, '$.{_FOUND}') AS tagged) p
        ) END END
    """  # noqa: S608 - constants and placeholders
