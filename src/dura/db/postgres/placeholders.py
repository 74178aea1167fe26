"""Converts `sqlite3` placeholders (`?`, `:name`) in the application's statements into those of psycopg.

`?`, `:` and `%` are also PostgreSQL's operators for jsonb, slices and remainders. The position tells them
apart: an operator follows a value, and a placeholder appears where a value is expected. A statement that
already has a psycopg placeholder is left unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import psycopg

from dura.db.connection import Values
from dura.db.sql_tokens import Token, tokens

_BEFORE_A_VALUE: Final = frozenset({
    "all", "and", "asymmetric", "between", "both", "by", "case", "distinct", "else", "escape", "first", "for",
    "from", "groups", "having", "ilike", "in", "leading", "like", "limit", "next", "not", "offset", "on",
    "or", "placing", "range", "returning", "rows", "select", "similar", "symmetric", "then", "to", "trailing",
    "variadic", "when", "where", "zone",
})  # fmt: skip
"""Keywords after which a value is expected."""


class _Candidate(NamedTuple):
    token: Token
    value_expected: bool
    may_be_slice: bool


def for_psycopg(sql: str, values: Values, *, backslashes: bool) -> tuple[str, Values]:
    """Return the statement and its values with psycopg's placeholders.

    `backslashes` says whether a backslash is an escape character in ordinary string literals.

    Raises:
        psycopg.ProgrammingError: There is no value for a `:name`.
    """
    found = list(_candidates(sql, backslashes)) if "?" in sql or ":" in sql else []
    if any(each.token.kind == "percent" and each.value_expected for each in found):
        return sql, values
    found = [each for each in found if each.token.kind != "percent"]
    if isinstance(values, Mapping):
        chosen = [each.token for each in found if _is_named(each, values)]
    elif len(found) == len(values):
        chosen = [each.token for each in found]
    else:
        chosen = [each.token for each in found if each.value_expected and not each.may_be_slice]
    if not chosen:
        return sql, values
    if isinstance(values, Mapping):
        try:
            values = [values[token.text[1:]] for token in chosen]
        except KeyError as error:
            raise psycopg.ProgrammingError(f"query parameter missing: {error.args[0]}") from None
    starts = [0, *(token.start + len(token.text) for token in chosen)]
    ends = [*(token.start for token in chosen), len(sql)]
    # Put spaces around each placeholder, or `LIMIT?` would become the identifier `LIMIT$1`.
    between = (sql[start:end].replace("%", "%%") for start, end in zip(starts, ends, strict=True))
    return " %s ".join(between), values


def _candidates(sql: str, backslashes: bool) -> Iterator[_Candidate]:
    """All tokens that look like placeholders."""
    expected, brackets, previous = True, 0, ""
    for token in tokens(sql, backslashes=backslashes):
        if token.text == "?":
            expected = expected and previous != "@"  # `@?` is one operator.
            yield _Candidate(token, expected, may_be_slice=False)
            expected = not expected
        elif token.kind in ("name", "percent"):
            in_slice = token.kind == "name" and brackets > 0 and (previous == "[" or not expected)
            yield _Candidate(token, expected, in_slice)
            expected = False
        elif token.kind == "word":
            expected = previous != "." and token.text.lower() in _BEFORE_A_VALUE
        else:
            expected = token.kind == "sign" and token.text not in (")", "]")
            brackets += (token.text == "[") - (token.text == "]")
        previous = token.text


def _is_named(candidate: _Candidate, values: Mapping[str, object]) -> bool:
    if candidate.token.kind != "name":
        return False
    given = candidate.token.text[1:] in values
    if candidate.may_be_slice:
        return given and candidate.value_expected
    return given or candidate.value_expected
