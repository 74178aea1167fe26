"""The application's own data, which the programs both read and change. It survives every fault."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from random import Random
from typing import Any, Final
from uuid import UUID

ROWS: Final = 4
"""How many rows wait at the start."""

MAX_ARRIVALS: Final = 2


@dataclass(frozen=True)
class Order:
    number: int
    currency: str


def random_uuid(random: Random) -> UUID:
    return UUID(int=random.getrandbits(128), version=4)


ROW_TYPES: Final[dict[type, Callable[[int, Random], Any]]] = {
    int: lambda number, _: 101 + number,
    UUID: lambda _, random: random_uuid(random),
    str: lambda number, _: f"user{number}@example.org",
    date: lambda number, _: date(2025, 3, 1 + number),
    datetime: lambda number, _: datetime(2025, 3, 1, tzinfo=UTC) + timedelta(hours=number),
    Order: lambda number, _: Order(500 + number, "EUR"),
}
"""The types that identify a row, each with the function that makes the n-th row."""


class Tables:
    """An outbox, and a ledger of the rows that were processed."""

    def __init__(self, row_type: type, seed: int) -> None:
        self.row_type = row_type
        self._random = Random(seed)
        self._all = [ROW_TYPES[row_type](number, self._random) for number in range(ROWS + MAX_ARRIVALS)]
        self.rows = self._all[:ROWS]
        """The rows that exist, whether or not they are marked."""
        self._unsent = list(self.rows)
        self.changes: list[Any] = []
        """The rows that wait for a flush."""
        self.processed: Counter[Any] = Counter()

    def unsent(self, limit: int | None = None) -> list[Any]:
        return self._unsent[:limit]

    def mark(self, *rows: Any) -> None:
        self._unsent = [row for row in self._unsent if row not in rows]

    def process(self, *rows: Any) -> None:
        self.processed.update(rows)

    def flush(self, account: int | None = None) -> None:
        """Process the changes of an account, or of all accounts."""
        chosen = [row for row in self.changes if account in (None, self.account_of(row))]
        self.changes = [row for row in self.changes if row not in chosen]
        self.process(*chosen)

    def account_of(self, row: Any) -> int:
        return self.rows.index(row) % 2

    def add_urgent_row(self) -> None:
        """Add a row that the query returns before all others."""
        self.rows.append(row := self._all[len(self.rows)])
        self._unsent.insert(0, row)

    def new_token(self) -> UUID:
        return random_uuid(self._random)
