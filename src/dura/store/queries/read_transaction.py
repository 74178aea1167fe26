"""The read transaction that the monitor's queries run in, and how rows become records.

Each part of a snapshot has a time limit. A query that exceeds it ends early and keeps the rows found so far, and the part is
listed in `truncated_parts`. So a large store makes a list shorter, never the monitor slow.

A read that feeds an action or an export must not be shorter. Inside `completely`, a query returns all of its rows, or raises.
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

from dura.clock import moment_or_never, to_text
from dura.errors import StoreError
from dura.records import Lease, StoreServer
from dura.redaction import Redaction
from dura.store.core.connection import Row, Values
from dura.stored_json.bounds import with_deep_stack

PART_SECONDS: Final = 0.5
"""Time limit for all queries of one part together."""

COMPLETE_SECONDS: Final = 600.0
"""How long a part may take that has to be complete. Then the read fails."""

LIST_VALUE_LIMIT: Final = 64 * 1024
"""Maximum length of a stored value in a list, in characters."""

LAST_ROWID: Final = 2**63 - 1
"""For queries that read the newest rows: `rowid < ?` shows in the query plan that they are not a full table scan."""

LAST_CHARACTER: Final = chr(0x10FFFF)
"""A prefix followed by this character is the upper bound of all names that begin with the prefix."""

R = TypeVar("R")
Text = TypeVar("Text", str, str | None)


class OutOfTimeError(Exception):
    """A query exceeded the time limit of its part."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ReadStatus:
    """How a store was read, and how large it is."""

    reading: str
    """`live`, `still` or `copy`."""
    size: int
    """Size of the database file in bytes."""
    wal_size: int
    """Size of its write-ahead log in bytes."""
    server: StoreServer | None = None


class ReadTransaction(ABC):
    """An open read transaction on a store, with a time limit for each part."""

    # These differ for older files.
    origin = "dura"
    has_counters = True
    counts_failures = True
    """Whether the table `failure_counts` is kept."""
    indexes: frozenset[str]
    records_steps = True
    """Whether the store has the kinds of outcomes, the tasks that they have spawned, and the attempts of steps."""
    records_pools = True
    """Whether it has pools, and their steps in progress."""
    records_series = True
    """Whether it has the series of task names."""
    outcome_kind = "kind"
    """The kind of a row of `checkpoints`, as SQL."""

    redaction: Redaction | None = None
    """The rules by which the reader hides secrets. A filter on a parameter cannot test what they hide."""

    def __init__(self, path: str, moment: datetime, part_seconds: float = PART_SECONDS) -> None:
        self.path = path
        self.moment = moment
        self.now = to_text(moment)
        """`moment` in the store's format."""
        self.truncated = False
        """Whether the current part holds less than there is."""
        self.truncated_parts: list[str] = []
        self.complete = False
        """Whether it is inside `completely`."""
        self.leases: tuple[Lease, ...] | None = None
        """What `all_leases` has read."""
        self._part_seconds = part_seconds
        self._deadline = time.monotonic() + part_seconds

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Start a part with a new time limit; add it to `truncated_parts` if it holds less than there is."""
        self.truncated = False
        self.restart_clock()
        yield
        if self.truncated:
            self.truncated_parts.append(name)

    def restart_clock(self) -> None:
        """Give the current part its full time again, for example to read the rows that a search has found."""
        self._deadline = time.monotonic() + self._part_seconds

    @contextmanager
    def completely(self) -> Iterator[None]:
        """Inside the block, no query ends early: one that cannot be finished raises `StoreError`."""
        before = self.complete, self._part_seconds, self._deadline
        self.complete, self._part_seconds = True, COMPLETE_SECONDS
        self.restart_clock()
        try:
            yield
        finally:
            self.complete, self._part_seconds, self._deadline = before

    def at_most(self, rows: int) -> int:
        """Return a limit of rows that only keeps the monitor quick; inside `completely`, one that no store reaches."""
        return LAST_ROWID if self.complete else rows

    def age(self, moment: datetime | None) -> float:
        """Return how many seconds before this transaction a moment was, or 0 for None."""
        return 0.0 if moment is None else (self.moment - moment).total_seconds()

    @abstractmethod
    def stream(self, sql: str, values: Values = ()) -> Generator[Row]:
        """Yield rows one by one; closing the generator ends the query.

        Raises:
            OutOfTimeError: The part's time is over.
        """

    def rows(self, sql: str, values: Values = ()) -> list[Row]:
        """Return all rows, or those found before the part's time was over."""
        found: list[Row] = []
        try:
            for row in self.stream(sql, values):
                found.append(row)  # noqa: PERF402 - keeps the rows found before the time was over
        except OutOfTimeError:
            pass
        return found

    def first(self, sql: str, values: Values = ()) -> Row | None:
        """Return the first row; None if there is none or the time is over."""
        with closing(self.stream(sql, values)) as stream:
            try:
                return next(stream, None)
            except OutOfTimeError:
                return None

    def count(self, sql: str, values: Values = ()) -> int:
        """Return the number that a `SELECT COUNT(*)` finds; 0 if the time is over."""
        row = self.first(sql, values)
        return int(row[0]) if row else 0

    def rows_for_each(self, sql: str, each: Sequence[Sequence[Any]]) -> list[Row]:
        """Return the rows that a query finds with each set of values. A server is asked for many at once."""
        return [row for values in each for row in self.rows(sql, values)]

    def counts(self, sql: str, each: Sequence[Sequence[Any]]) -> list[int | None]:
        """Return what a `SELECT COUNT(*)` finds for each set of values; None where the time was over."""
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
    """Return the distinct texts of a column in order, jumping along its index from one to the next.

    `table` includes a WHERE clause. It is one statement, since text that is not UTF-8 changes when Python reads it, and could not
    be compared with the column again.
    """
    rows = tx.rows(
        f"""
        WITH RECURSIVE found (name) AS (
            SELECT MIN({column}) FROM {table}
            UNION ALL SELECT (SELECT MIN({column}) FROM {table} AND {column} > found.name) FROM found WHERE name IS NOT NULL
        )
        SELECT name FROM found WHERE name IS NOT NULL LIMIT ?
        """,  # noqa: S608 - constants
        (limit,),
    )
    return [str(row[0]) for row in rows]


# --- rows and values --------------------------------------------------------------------------------------------------


def record(kind: type[R], row: Row, **others: Any) -> R:
    """Build a record from the columns that are named like its fields; stored times become datetimes.

    Each value gets the type of its field, also if the store is damaged. `others` are fields that are not columns, or that replace
    one.
    """
    # One flipped bit in the schema turns `run_id` into `Run_id`, which SQLite takes for the same name.
    columns = dict(zip(map(str.lower, row.keys()), row, strict=True))
    record_type: type = kind
    found = {
        name: convert(columns[name]) for name, convert in _conversions(record_type).items() if name in columns
    }
    try:
        return kind(**found | others)
    except TypeError as error:
        # Not a damaged store: a mistake in the program.
        raise RuntimeError(f"the query does not have the fields of {kind.__name__}: {error}") from error


@cache
def _conversions(kind: type) -> dict[str, Callable[[Any], Any]]:
    """By field: how a column's value is converted."""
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
    """Return a value that has to be text, also if the store is damaged."""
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
