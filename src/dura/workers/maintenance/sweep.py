"""Takes a periodic job past the rows that it cannot change, because they are locked, damaged or refused by the server."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from dura.errors import DamagedValue, EngineError, NotStorable
from dura.store.core.backend import RefusedError

Row = TypeVar("Row")

ROW_ERRORS: Final = (DamagedValue, NotStorable, RefusedError)
"""The errors that a single row of a batch can cause."""


class Sweep:
    """One pass over the rows that are due, in batches. It may take several turns of its job."""

    def __init__(self) -> None:
        self.offset = 0
        """How many rows were left as they are. The next batch begins behind them, since they could fill it."""
        self._error: EngineError | None = None

    def each_alone(self, rows: Iterable[Row], change: Callable[[Row], object]) -> list[Row]:
        """Repeat a batch that has failed, row by row. Returns the rows for which `change` fails or returns false."""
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
        """Let the next batch begin at the front. Raises the first error of a row, so that the pool reports it."""
        error, self._error, self.offset = self._error, None, 0
        if error is not None:
            raise error
