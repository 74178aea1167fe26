"""The read transaction that the monitor's queries run in, and the conversion of rows to records.

A snapshot is what the monitor reads in one refresh. It consists of "parts", such as the counts or the task
list, and each part has a time limit. A query that exceeds the limit ends early and keeps the rows found so
far, and the part is listed in `truncated_parts`. So a large store shortens a list, but never slows down the
monitor.

A read for an action or an export must not be cut short. Inside `completely`, a query either returns all of
its rows or raises.
"""

from __future__ import annotations

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, fields
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, NoReturn, TypeVar, get_type_hints

from dura.base.clock import moment_or_never, to_text
from dura.db.connection import Row, Values
from dura.errors import StoreError
from dura.records import Lease, StoreServer
from dura.redaction import Redaction
from dura.stored_json.bounds import with_deep_stack

PART_SECONDS: Final = 0.5
"""Time limit in seconds for all queries that read one part of a snapshot, such as the task list."""

COMPLETE_SECONDS: Final = 600.0
"""Time limit in seconds for reads inside `completely`. Exceeding it raises `StoreError`."""

LIST_VALUE_LIMIT: Final = 64 * 1024
"""Maximum length of a stored value in a list, in characters."""

LAST_ROWID: Final = 2**63 - 1
"""The largest possible rowid.

Queries for the newest rows add `rowid < LAST_ROWID`, so that their query plan does not show a full table
scan.
"""

LAST_CHARACTER: Final = chr(0x10FFFF)
"""A prefix followed by this character is the upper bound of all names that begin with the prefix."""

R = TypeVar("R")
Text = TypeVar("Text", str, str | None)


class OutOfTimeError(Exception):
    """A query exceeded the time limit for the part of the snapshot that it was reading."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ReadStatus:
    """How a store was read, and how large it is."""

    reading: str
    """The mode in which the store was read: `live`, `still` or `copy`."""
    size: int
    """Size of the database file in bytes."""
    wal_size: int
    """Size of its write-ahead log in bytes."""
    server: StoreServer | None = None


class ReadTransaction(ABC):
    """An open read transaction on a store, with a time limit for each group of queries (see `part`)."""

    # These defaults describe a store in the current format. They are overridden for older files.
    origin = "dura"
    has_counters = True
    counts_failures = True
    """Whether the table `failure_counts` is kept."""
    indexes: frozenset[str]
    records_steps = True
    """Whether the store records the kind of each outcome, the task that it spawned, and the attempts of steps."""
    records_pools = True
    """Whether the store records pools and the steps that they are executing."""
    records_series = True
    """Whether the store records statistics for each task name, in `dura_series`."""
    outcome_kind = "kind"
    """SQL for the kind of outcome that a row of `checkpoints` holds."""

    redaction: Redaction | None = None
    """The rules by which the reader hides secrets. A filter on a parameter cannot test what they hide."""

    def __init__(self, path: str, moment: datetime, part_seconds: float = PART_SECONDS) -> None:
        self.path = path
        self.moment = moment
        self.now = to_text(moment)
        """`moment` in the store's format."""
        self.truncated = False
        """Whether the results of the current part are incomplete, because of a time limit or a row limit."""
        self.truncated_parts: list[str] = []
        self.complete = False
        """Whether a `completely` block is active, in which queries must not be cut short."""
        self.leases: tuple[Lease, ...] | None = None
        """The cached result of `all_leases`, or None if there is none yet."""
        self._part_seconds = part_seconds
        self._deadline = time.monotonic() + part_seconds

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Run a block of queries as one named part of a snapshot, with a new time limit.

        If the block's results are incomplete, `name` is added to `truncated_parts`.
        """
        self.truncated = False
        self.restart_clock()
        yield
        if self.truncated:
            self.truncated_parts.append(name)

    def restart_clock(self) -> None:
        """Reset the time limit for the current queries, for example to read the rows that a slow search found."""
        self._deadline = time.monotonic() + self._part_seconds

    @contextmanager
    def completely(self) -> Iterator[None]:
        """Require complete results inside the block: a query that cannot finish raises `StoreError`."""
        before = self.complete, self._part_seconds, self._deadline
        self.complete, self._part_seconds = True, COMPLETE_SECONDS
        self.restart_clock()
        try:
            yield
        finally:
            self.complete, self._part_seconds, self._deadline = before

    def at_most(self, rows: int) -> int:
        """Return `rows` as the LIMIT for a query, or a practically infinite limit inside `completely`.

        Use this for limits whose only purpose is to keep the monitor fast.
        """
        return LAST_ROWID if self.complete else rows

    def age(self, moment: datetime | None) -> float:
        """Return how many seconds before this transaction a moment was, or 0 for None."""
        return 0.0 if moment is None else (self.moment - moment).total_seconds()

    @abstractmethod
    def stream(self, sql: str, values: Values = ()) -> Generator[Row]:
        """Run a query and yield its rows one by one. Closing the generator ends the query.

        Raises:
            OutOfTimeError: The time limit was exceeded.
        """

    def rows(self, sql: str, values: Values = ()) -> list[Row]:
        """Return all rows of a query, or the rows found so far if the time limit is exceeded."""
        found: list[Row] = []
        try:
            for row in self.stream(sql, values):
                found.append(row)  # noqa: PERF402 - keeps the rows found before the time was over
        except OutOfTimeError:
            pass
        return found

    def first(self, sql: str, values: Values = ()) -> Row | None:
        """Return the first row of a query, or None if there is none or the time limit is exceeded."""
        with closing(self.stream(sql, values)) as stream:
            try:
                return next(stream, None)
            except OutOfTimeError:
                return None

    def count(self, sql: str, values: Values = ()) -> int:
        """Return the result of a `SELECT COUNT(*)`, or 0 if the time limit is exceeded."""
        row = self.first(sql, values)
        return int(row[0]) if row else 0

    def rows_for_each(self, sql: str, each: Sequence[Sequence[Any]]) -> list[Row]:
        """Run a query once for each set of values, and return all rows. On PostgreSQL, the queries are batched."""
        return [row for values in each for row in self.rows(sql, values)]

    def counts(self, sql: str, each: Sequence[Sequence[Any]]) -> list[int | None]:
        """Run a `SELECT COUNT(*)` for each set of values, and return the counts, with None for a timeout."""
        return [row[0] if (row := self.first(sql, values)) else None for values in each]

    @abstractmethod
    def living(self, pools: Collection[str]) -> dict[str, bool]:
        """Return whether each pool holds its lock, by the pool's number; empty if that cannot be known."""

    def _out_of_time(self) -> bool:
        return time.monotonic() > self._deadline

    def _cut_short(self) -> NoReturn:
        if self.complete:
            raise StoreError(
                f"{self.path}: a query was cancelled, or did not finish within {COMPLETE_SECONDS:g} seconds. "
                "Its result would be incomplete, so it is not used. Try again when the store is less busy.",
                path=self.path,
            ) from None
        self.truncated = True
        raise OutOfTimeError from None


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


# --- rows and values --------------------------------------------------------------------------------------------------


def record(kind: type[R], row: Row, **others: Any) -> R:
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
    except (ValueError, TypeError, OverflowError):
        return None


def shortened(value: Text, limit: int = LIST_VALUE_LIMIT) -> Text:
    """Cut a long value and mark the cut with `…`."""
    return value if value is None or len(value) <= limit else value[:limit] + "…"


def json_of(text: str | None) -> Any:
    """Decode a stored value; text that is not JSON is returned as it is."""
    if text is None:
        return None
    try:
        return with_deep_stack(json.loads, text)
    except (ValueError, RecursionError, TypeError):
        return text


def declared_steps(text: str | None) -> tuple[str, ...] | None:
    """Return a task's declared step names; None if it declares none."""
    steps = json_of(text)
    return tuple(map(str, steps)) if isinstance(steps, list) else None


def like(part: Text) -> Text:
    r"""Return a LIKE pattern (ESCAPE '\') for text that contains `part`; None for None."""
    if part is None:
        return None
    for special in "\\%_":
        part = part.replace(special, f"\\{special}")
    return f"%{part}%"
