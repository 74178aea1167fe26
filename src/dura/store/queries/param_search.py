"""SQL that finds the tasks with a top-level parameter of a given value, for the filter field `param`.

The databases disagree about JSON paths with dots or quotes, and about the types and the precision of the
values that they extract. So the entry is compared as text. To learn whether it stands at the top level, the
expression gives the entry a plain name, and asks the database whether the object has a key of that name.
"""

from __future__ import annotations

from typing import Final

from dura.records.param_entries import visible_members
from dura.redaction import Redaction
from dura.store.queries.text_search import Binder

_FOUND: Final = "__entry_found_by_filter__"
"""The name that a matching entry has while the expression is evaluated."""


def has_param(entry: str, redaction: Redaction | None, bind: Binder) -> str:
    """Return an expression that is true if the task `t` has the parameter `NAME=VALUE`.

    Raises:
        InvalidValue: As from `visible_members`.
    """
    texts: list[str] = []
    for member in visible_members(entry, redaction):
        # A number ends only at the next delimiter, or 1234 would match 12345.
        texts += [member] if member.endswith('"') else [f"{member},", f"{member}}}"]
    renamed = "t.params"
    for text in texts:
        replacement = f'"{_FOUND}": 0{text[-1] if text[-1] in ",}" else ""}'
        renamed = f"replace({renamed}, {bind(text)}, {bind(replacement)})"
    anywhere = " OR ".join(f"instr(t.params, {bind(text)}) > 0" for text in texts)
    return f"""
        CASE WHEN {anywhere} THEN
            CASE WHEN json_valid({renamed}) THEN json_type({renamed}, '$.{_FOUND}') IS NOT NULL END
        END
    """
