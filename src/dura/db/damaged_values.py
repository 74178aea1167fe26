"""Reads and corrects stored values that are damaged, and raises the errors about them.

Such values come from damaged pages, or from other programs that write to the file.
`store/maintenance/integrity_check.py` finds them.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import ModuleType
from typing import Any, Final, NamedTuple

from dura.db.connection import Connection
from dura.db.statement import Statement
from dura.db.tables import catalog
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, DamagedValue, from_callers_code, raised_by_dura
from dura.values.stored_json import decode

TABLES: Final = tuple(name for name, table in catalog.ALL.items() if table.is_content)

_NUMBERS: Final = {
    "runs.claim_token": "1",
    "runs.attempt": (
        "1 + (SELECT COALESCE(max(o.attempt), 0) FROM runs o "
        "WHERE o.task_id = runs.task_id AND typeof(o.attempt) = 'integer')"
    ),
    "tasks.attempts": (
        "COALESCE((SELECT max(r.attempt) FROM runs r "
        "WHERE r.task_id = tasks.task_id AND typeof(r.attempt) = 'integer'), 1)"
    ),
}
"""SQL for the replacement of a damaged integer, by column. Other columns get 0, or NULL if they allow it."""

_COLUMNS: Final = Statement(
    sqlite="""SELECT name, type = 'INTEGER', "notnull" OR pk FROM pragma_table_info(?) ORDER BY cid""",
    postgres="""
        SELECT attname, atttypid = 'bigint'::regtype, attnotnull FROM pg_attribute
        WHERE attrelid = ?::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
    """,
)


# --- text that is not UTF-8 -------------------------------------------------------------------------------------------


class Undecodable(str):
    """Text that is not UTF-8, with escapes in place of the bytes that cannot be read."""

    __slots__ = ()


def text_of(raw: bytes) -> str:
    """Decode stored text, even if it is not UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return Undecodable(raw.decode(errors="backslashreplace"))


@contextmanager
def any_text(connection: Connection) -> Iterator[None]:
    """Let the connection read text that is not UTF-8 too."""
    before = connection.text_factory
    connection.text_factory = text_of
    try:
        yield
    finally:
        connection.text_factory = before


def fetch(connection: Connection, sql: str, values: Sequence[Any] = ()) -> list[Any]:
    """Return all rows of a query, even with text that is not UTF-8."""
    with any_text(connection):
        return connection.execute(sql, values).fetchall()


# --- values of the wrong type -----------------------------------------------------------------------------------------


class Column(NamedTuple):
    """A column of the schema."""

    table: str
    name: str
    type: type
    required: bool

    @property
    def path(self) -> str:
        """The name in messages: `tasks.params`."""
        return f"{self.table}.{self.name}"


def columns_of(connection: Connection, table: str) -> list[Column]:
    """Return a table's columns in their order."""
    return [
        Column(table, name, int if is_integer else str, bool(required))
        for name, is_integer, required in connection.execute(_COLUMNS, (table,))
    ]


def correct_types(tx: Transaction, table: str, row: int) -> None:
    """Replace a row's missing or wrongly typed values, since SQLite refuses any other update of such a row."""
    corrected = corrected_values(tx, table)
    wrong = ", ".join(f"typeof({name}) != typeof({value})" for name, value in corrected.items())
    found = tx.execute(f"SELECT {wrong} FROM {table} WHERE rowid = ?", (row,)).fetchone()  # noqa: S608 - constants
    # Update only the wrong columns, since the indexes of other columns may be damaged too.
    changes = [
        f"{name} = {corrected[name]}" for name, is_wrong in zip(corrected, found, strict=True) if is_wrong
    ]
    if changes:
        tx.execute(f"UPDATE {table} SET {', '.join(changes)} WHERE rowid = ?", (row,))  # noqa: S608 - constants


def corrected_values(tx: Transaction, table: str) -> dict[str, str]:
    """Return, by column name, an SQL expression for the column's value converted to the right type.

    Text columns keep their bytes. In integer columns, a value of another type is replaced.
    """
    corrected = {}
    for column in columns_of(tx.connection, table):
        if column.type is int:
            other = _NUMBERS.get(column.path, "0" if column.required else "NULL")
            value = f"CASE typeof({column.name}) WHEN 'integer' THEN {column.name} ELSE {other} END"
        elif column.required:
            value = f"CAST(COALESCE({column.name}, 'missing ' || rowid) AS TEXT)"
        else:
            value = f"CAST({column.name} AS TEXT)"
        corrected[column.name] = value
    return corrected


# --- errors -----------------------------------------------------------------------------------------------------------


def decoded_value(stored: str | None, path: str, what: str) -> Any:
    """Decode a stored value. `what` names it in the error if it is damaged."""
    try:
        return decode(stored)
    except raised_by_dura(*UNREADABLE) as error:
        raise unreadable(error, path, what) from error


def may_be_damage(error: Exception) -> bool:
    """Whether a stored value can have caused one of the `UNREADABLE` errors."""
    build_lacks_name = isinstance(error, AttributeError) and isinstance(error.obj, ModuleType)
    return not build_lacks_name and not from_callers_code(error)


def unreadable(error: Exception, path: str, what: str = "a stored value") -> DamagedValue:
    """Return the error for a stored value that cannot be read; `what` is for example `the result of step 'charge'`."""
    return damaged_store(path, f"{what} cannot be read ({type(error).__name__}: {error})")


def damaged_store(path: str, why: str) -> DamagedValue:
    """Return the error for a file with a value that the schema forbids."""
    return DamagedValue(
        f"{path} seems to be damaged: {why}. Keep a copy, and run `dura check` on it. If the check "
        "finds damage, restore a backup. If it finds nothing, this is a bug in dura: please report it.",
        path=path,
    )
