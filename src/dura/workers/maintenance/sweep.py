"""Lets a periodic job skip rows that it cannot change, because they are locked, damaged or refused.

Otherwise such rows would fill every batch, and the job would never reach the rows behind them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from dura.db.backend import RefusedError
from dura.errors import DamagedValue, EngineError, NotStorable

Row = TypeVar("Row")

ROW_ERRORS: Final = (DamagedValue, NotStorable, RefusedError)
"""The errors that a single row of a batch can cause."""


class Sweep:
    """One pass of a periodic job over its due rows, in batches. A pass may span several calls of the job."""

    def __init__(self) -> None:
        self.offset = 0
        """The number of rows skipped so far. The next batch starts after them, since they could otherwise fill it."""
        self._error: EngineError | None = None

    def each_alone(self, rows: Iterable[Row], change: Callable[[Row], object]) -> list[Row]:
        """Retry a failed batch row by row. Return the rows for which `change` raises or returns a false value."""
        left = []
        for row in rows:
            try:
                if change(row):
                    continue
            except ROW_ERRORS as error:
                self._error = self._error or error
            left.append(row)
        return left

    def finish(self) -> None:
        """End the pass, so that the next batch starts at the first row.

        Raise the first row error for the pool to log.
        """
        error, self._error, self.offset = self._error, None, 0
        if error is not None:
            raise error
