"""What a run has measured, and medians with quartiles over its rounds."""

from __future__ import annotations

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Spread:
    """Median and quartiles of some values."""

    median: float
    low: float
    high: float


@dataclass
class Series:
    """What one system measured in one row."""

    title: str
    rounds: list[dict[str, float]] = field(default_factory=list)
    """The numbers of each round, by name; empty for a round that failed."""
    failures: list[str] = field(default_factory=list)
    python: str = ""
    sqlite: str = ""
    """The version; empty on PostgreSQL."""

    def values(self, key: str) -> list[float | None]:
        """One number of each round."""
        return [each.get(key) for each in self.rounds]


@dataclass
class RowResult:
    """One row, with the circumstances of its measurement."""

    date: str
    commit: str
    load: float
    """The load average when the row ended."""
    commit_seconds: float
    """How long the disk then took for a commit."""
    series: list[Series]
    """That of the working tree comes first."""


@dataclass
class Results:
    """The rows that were measured, by id, and facts about the machine."""

    machine: dict[str, str] = field(default_factory=dict)
    rows: dict[str, RowResult] = field(default_factory=dict)

    def save(self, path: Path) -> None:
        """Write them as JSON. An interruption leaves the previous file."""
        unfinished = path.with_suffix(".tmp")
        unfinished.write_text(json.dumps(asdict(self), indent=1) + "\n")
        unfinished.replace(path)


def load_results(path: Path) -> Results:
    """Read what `save` wrote; no results if the file does not exist."""
    if not path.exists():
        return Results()
    document = json.loads(path.read_text())
    rows = {
        name: RowResult(**row | {"series": [Series(**each) for each in row["series"]]})
        for name, row in document["rows"].items()
    }
    return Results(document["machine"], rows)


def spread(values: list[float | None]) -> Spread | None:
    """Median and quartiles of the rounds that have a value; None if none has."""
    known = [value for value in values if value is not None]
    if len(known) < 2:
        return Spread(known[0], known[0], known[0]) if known else None
    low, median, high = statistics.quantiles(known, n=4, method="inclusive")
    return Spread(median, low, high)


def ratios(ours: list[float | None], theirs: list[float | None]) -> Spread | None:
    """The ratio of two measurements, formed in each round that has both.

    Other work on the machine lasts longer than a round and slows both, so these ratios vary less than the rates.
    """
    return spread([a / b for a, b in zip(ours, theirs, strict=True) if a is not None and b])
