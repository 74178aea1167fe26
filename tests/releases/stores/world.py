"""What is outside the store: the clock, and a ledger of everything that tasks have done."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

FIXTURES = Path(__file__).parents[2] / "fixtures"

RELEASES = (
    "2.1.0-dev",
    "format-8",
    "format-9",
    "format-10",
    "2.1.0",
    "2.2.0-dev",
    "format-13",
    "format-14",
    "2.2.0",
    "format-16",
    "2.3.0",
    "2.4.0",
    "2.5.0",
    "2.6.0",
    "2.7.0",
    "2.11.0",
    "2.12.0",
    "2.13.0",
    "format-19",
    "3.0.0",
    "4.0.0",
    "4.1.0",
)
"""The releases whose stores have the tasks of cases.py, on both databases."""

EARLY_RELEASES = ("2.0.0", "format-3", "format-4", "format-5", "format-6")
"""The releases whose stores have only the tasks of handlers.py, on SQLite."""

HOUR = 3600
MIDNIGHT = datetime(2026, 3, 1, tzinfo=UTC)
VALUE = {"name": "Zoë 🚲", "number": 2**62, "items": [0.5, None, False]}


@dataclass
class World:
    recording: bool = False
    """Whether the release is running, not today's code."""
    seconds: float = -1
    """Since `MIDNIGHT`."""
    ids: dict[str, str] = field(default_factory=dict)
    """The task of each case."""
    ledger: dict[str, list[str]] = field(default_factory=dict)
    """The effects of each case, in order."""
    hanging: list[str] = field(default_factory=list)

    @classmethod
    def load(cls, store: str) -> World:
        """As it was when a store was recorded."""
        return cls(**json.loads((FIXTURES / f"{store}.json").read_text("utf-8")))

    def now(self) -> datetime:
        return MIDNIGHT + timedelta(seconds=self.seconds)

    def do(self, case: str, effect: str, result: Any = None) -> Any:
        self.ledger.setdefault(case, []).append(effect)
        return result

    def hang(self, case: str) -> None:
        """The release is killed here. Today's code passes."""
        if self.recording:
            self.hanging.append(case)
            time.sleep(HOUR)


def until(condition: Callable[[], object]) -> None:
    """Like `wait_until` of support/processes/waiting.py, which a release cannot import."""
    deadline, pause = time.monotonic() + 60, 0.01
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true in time"
        time.sleep(pause)
        pause = min(1.3 * pause, 0.1)
