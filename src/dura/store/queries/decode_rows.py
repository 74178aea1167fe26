"""Converts the rows of a `ReadTransaction` to records, even if the store is damaged."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import fields
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, get_type_hints

from dura.base.clock import moment_or_never
from dura.base.grouping import grouped
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.db.tables.task_counters import MAX_MESSAGE_CHARS
from dura.values.stored_json import with_deep_stack

LIST_VALUE_LIMIT: Final = 64 * 1024
"""Maximum length of a stored value in a list, in characters."""


LAST_CHARACTER: Final = chr(0x10FFFF)
"""A prefix followed by this character is the upper bound of all names that begin with the prefix."""


def distinct(tx: ReadTransaction, column: str, table: str, limit: int) -> list[str]:
    """Return the distinct values of a text column in order, using a skip scan along its index.

    `table` must include a WHERE clause. The scan is a single statement, because text that is not UTF-8
    changes when Python reads it, and could not be compared with the column again.
    """
    rows = tx.rows(
        f"""
        WITH RECURSIVE found (name) AS (
            SELECT MIN({column}) FROM {table}
            UNION ALL SELECT (SELECT MIN({column}) FROM {table} AND {column} > found.name) FROM found
                WHERE name IS NOT NULL
        )
        SELECT name FROM found WHERE name IS NOT NULL LIMIT ?
        """,  # noqa: S608 - constants
        (limit,),
    )
    return [str(row[0]) for row in rows]


def by_column(rows: Iterable[Row], column: str | int) -> defaultdict[str, list[Row]]:
    """Group rows by the text in one of their columns."""
    return grouped(rows, lambda row: str(row[column]))


def record[R](kind: type[R], row: Row, **others: Any) -> R:
    """Build a record of the class `kind` from the row's columns that are named like its fields.

    Each value is converted to the type of its field, even if the store is damaged, and stored times become
    datetimes. `others` sets fields that are not columns, or overrides columns.
    """
    # Ignore the case of column names. One flipped bit in the schema turns `run_id` into `Run_id`, which
    # SQLite treats as the same name.
    columns = dict(zip(map(str.lower, row.keys()), row, strict=True))
    record_type: type = kind
    found = {
        name: convert(columns[name]) for name, convert in _conversions(record_type).items() if name in columns
    }
    try:
        return kind(**found | others)
    except TypeError as error:
        # This is a bug in dura, so do not raise an error that suggests a damaged store.
        raise RuntimeError(f"the query does not have the fields of {kind.__name__}: {error}") from error


@cache
def _conversions(kind: type) -> dict[str, Callable[[Any], Any]]:
    """Return, for each field of a record class, the function that converts a column's value to its type."""
    by_type: dict[Any, Callable[[Any], Any]] = {
        datetime | None: moment_of,
        bool: bool,
        str: name_of,
        str | None: lambda value: None if value is None else str(value),
        int: lambda value: value if isinstance(value, int) else 0,
        int | None: lambda value: value if isinstance(value, int) else None,
    }
    hints = get_type_hints(kind)
    return {field.name: by_type.get(hints[field.name], lambda value: value) for field in fields(kind)}


def name_of(value: object) -> str:
    """Return a stored value as a string, or `(missing)` if it is NULL because the store is damaged."""
    return "(missing)" if value is None else str(value)


def moment_of(text: str | None) -> datetime | None:
    """Read a stored time; None for "never", for NULL, and for text that is not a time."""
    try:
        moment = moment_or_never(text)
        return None if moment is None else moment.astimezone(UTC)
    except ValueError, TypeError, OverflowError:
        return None


def shortened[Text: (str, str | None)](value: Text, limit: int = LIST_VALUE_LIMIT) -> Text:
    """Cut a long value and mark the cut with `…`."""
    return value if value is None or len(value) <= limit else value[:limit] + "…"


def json_of(text: str | None) -> Any:
    """Decode a stored value; text that is not JSON is returned as it is."""
    if text is None:
        return None
    try:
        return with_deep_stack(json.loads, text)
    except ValueError, RecursionError, TypeError:
        return text


def object_of(text: str | None) -> dict[str, Any]:
    """Decode a stored JSON object. The result is empty for NULL, and for anything else that is no object."""
    return found if isinstance(found := json_of(text), dict) else {}


def field_of[R](document: Any, name: str, kind: type[R]) -> R | None:
    """Return a field of a decoded JSON object, or None if it is missing or has another type."""
    value: Any = document.get(name) if isinstance(document, dict) else None
    is_number = kind is float and type(value) is int  # JSON does not tell 60.0 from 60.
    return value if is_number or type(value) is kind else None


def error_in(row: Row) -> str:
    """Return the columns `type` and `message` of a row as one text."""
    return error_text(row["type"], row["message"])


def error_text(kind: object, message: object) -> str:
    """Join an error's type and its `MESSAGE`. A message that was cut ends with `…`."""
    text = ": ".join(str(part) for part in (kind, message) if part)
    return f"{text[:-1]}…" if len(str(message)) > MAX_MESSAGE_CHARS else text


def names_in(text: str | None) -> tuple[str, ...] | None:
    """Decode a stored list of names, such as a task's declared steps. Return None if there is no list."""
    names = json_of(text)
    return tuple(map(str, names)) if isinstance(names, list) else None
