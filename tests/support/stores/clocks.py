"""A clock that only the test moves."""

from datetime import UTC, datetime, timedelta


class ManualClock:
    """A clock that stands still until it is told to move, in either direction."""

    def __init__(self) -> None:
        self.moment = datetime(2026, 1, 1, tzinfo=UTC)

    def __call__(self) -> datetime:
        return self.moment

    def advance(self, seconds: float) -> None:
        self.moment += timedelta(seconds=seconds)
