"""Reading a store without changing it: the reader, and the transaction that the monitor's queries run in.

A snapshot is what the monitor reads in one refresh. It consists of "parts", such as the counts or the task
list, and each part has a time limit. A query that exceeds the limit ends early and keeps the rows found so
far, and the part is listed in `truncated_parts`. So a large store shortens a list, but never slows down the
monitor.

A read for an action or an export must not be cut short. Inside `completely`, a query either returns all of
its rows or raises.
"""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from typing import Any, Final, NoReturn, Protocol

from dura.base.clock import to_text
from dura.db.connection import Connection, Row, Values
from dura.errors import StoreError
from dura.records import StoreFile, WriteFault
from dura.redaction import Redaction
lazy from dura.records.monitor.list_rows import Lease

PART_SECONDS: Final = 0.5
"""Time limit in seconds for all queries that read one part of a snapshot, such as the task list."""

COMPLETE_SECONDS: Final = 600.0
"""Time limit in seconds for reads inside `completely`. Exceeding it raises `StoreError`."""

LAST_ROWID: Final = 2**63 - 1
"""The largest possible rowid.

Queries for the newest rows add `rowid < LAST_ROWID`, so that their query plan does not show a full table
scan.
"""


class OutOfTimeError(Exception):
    """A query exceeded the time limit for the part of the snapshot that it was reading."""


class StoreReader(Protocol):
    """Reads one store, from any thread, one call at a time. A read opens the store if that is necessary.

    A read raises `StoreError` if the store cannot be read, and the next one tries again. A query may run
    more than once.
    """

    def read_as_monitor[R](self, query: Callable[[ReadTransaction], R]) -> R:
        """Run one of the monitor's queries, which have time limits and tolerate damaged values."""

    def read_as_engine[R](self, query: Callable[[Connection], R]) -> R:
        """Run one of the engine's queries in a read transaction."""

    def changed(self) -> bool:
        """Whether anything may have been committed since the last read, or the next read will fail."""

    def write_faults(self) -> tuple[WriteFault, ...]:
        """Return the faults that keep the store from being written. Call this after a read."""

    def close(self) -> None:
        """Close the store. The next read opens it again."""


class ReadTransaction(ABC):
    """An open read transaction on a store, with a time limit for each group of queries (see `part`)."""

    # A private copy has the newest tables, but lacks what the workers of its original did not record.
    records_pools = True
    """Whether the store's workers record their pools and the steps that they are executing."""
    records_series = True
    """Whether the store's workers record statistics for each task name, in `dura_series`."""

    redaction: Redaction | None = None
    """The rules by which the reader hides secrets. A filter on a parameter cannot test what they hide."""

    def __init__(self, file: StoreFile, moment: datetime) -> None:
        self.file = file
        self.path = file.path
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
        self._part_seconds = PART_SECONDS
        self._deadline = time.monotonic() + PART_SECONDS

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

    def scan(self, sql: str, values: Values = ()) -> Generator[Row]:
        """Like `stream`, but simply end when the time limit is exceeded."""
        with suppress(OutOfTimeError):
            yield from self.stream(sql, values)

    def rows(self, sql: str, values: Values = ()) -> list[Row]:
        """Return all rows of a query, or the rows found so far if the time limit is exceeded."""
        return list(self.scan(sql, values))

    def first(self, sql: str, values: Values = ()) -> Row | None:
        """Return the first row of a query, or None if there is none or the time limit is exceeded."""
        with closing(self.scan(sql, values)) as rows:
            return next(rows, None)

    def count(self, sql: str, values: Values = ()) -> int:
        """Return the result of a `SELECT COUNT(*)`, or 0 if the time limit is exceeded."""
        row = self.first(sql, values)
        return int(row[0]) if row else 0

    def count_up_to(self, most: int, rows: str, values: Sequence[Any] = ()) -> int:
        """Count the rows that `SELECT 1 FROM {rows}` finds, and stop at `most`."""
        sql = f"SELECT count(*) FROM (SELECT 1 FROM {rows} LIMIT ?) counted"  # noqa: S608 - constants
        return self.count(sql, (*values, most))

    def rows_of(self, sql: str, keys: Collection[object], *values: Any) -> list[Row]:
        """Run a query that begins its values with `keys`, for `json_each(?)`, unless there are no keys."""
        return self.rows(sql, (json.dumps(list(keys)), *values)) if keys else []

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
