"""Alerts: the limits that the user sets, which of them are exceeded now, and when the bell rings.

An alert is raised when a snapshot shows that its measure exceeds the limit. The bell then rings once. The
alert stays raised, even if the user silences it, until a snapshot shows the measure at or below the limit.
"""

import math
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Final

from dura.base.text.display import size
from dura.monitor.format.format_values import rate, whole_duration
from dura.monitor.problems.problem import Kind, Problem, Severity
from dura.monitor.store_summary import failures_per_minute
from dura.parsing.durations import parse_duration
from dura.parsing.numbers import AmbiguousError, parse_integer, parse_number
from dura.records import Snapshot

_PREFIXES: Final = ("", "k", "m", "g", "t")


@dataclass(frozen=True, slots=True)
class Measure:
    """A metric of the store, such as the size of the write-ahead log, for which the user can set an alert."""

    name: str
    label: str
    example: str
    help: str
    view: str
    """The name of the view that shows details about this metric."""
    read: Callable[[str], float]
    """A function that parses the text of a limit, and raises ValueError if it is invalid."""
    value: Callable[[Snapshot], float]
    text: Callable[[float], str]


def _oldest_due(snapshot: Snapshot) -> float:
    if not snapshot.ready or snapshot.oldest_due is None:
        return 0.0
    return (snapshot.taken_at - snapshot.oldest_due).total_seconds()


def _failures(snapshot: Snapshot) -> float:
    return failures_per_minute(snapshot.throughput) if snapshot.throughput else 0.0


def _bytes(text: str) -> float:
    match = re.fullmatch(r"(\d[^a-z]*?)\s*(?:([kmgt])(i)?)?(?:b|bytes?)?", text.lower())
    if match is None:
        raise ValueError(f"{text!r} is not a size: write a number of bytes, or a size such as 64MB")
    if not match[2]:
        return _number(match[1])
    return float(parse_number(match[1]) * (1024 if match[3] else 1000) ** _PREFIXES.index(match[2]))


def _number(text: str) -> float:
    """Parse a count or a rate. The formats that the monitor prints are accepted too: `1,000`, `0.4`, `12.3k`."""
    if text[-1:] in ("k", "K", "M", "G"):
        value = parse_number(text[:-1]) * 1000 ** _PREFIXES.index(text[-1].lower())
    else:
        try:
            value = parse_number(text)
        except AmbiguousError:
            value = Decimal(parse_integer(text))
    if not 0 <= float(value) < math.inf:
        raise ValueError(f"{text!r} is not a limit: write a number of 0 or more")
    return float(value)


MEASURES: Final = {
    measure.name: measure
    for measure in (
        Measure(
            name="oldest-due",
            label="oldest due",
            example="5m",
            help="how long the oldest ready run has been due",
            view="queues",
            read=partial(parse_duration, short=True),
            value=_oldest_due,
            text=whole_duration,
        ),
        Measure(
            name="failures-per-minute",
            label="failures/min",
            example="3",
            help="failed attempts per minute, over the last five minutes",
            view="failures",
            read=_number,
            value=_failures,
            text=rate,
        ),
        Measure(
            name="wal-size",
            label="wal",
            example="64MB",
            help="size of the write-ahead log",
            view="overview",
            read=_bytes,
            value=lambda snapshot: snapshot.file.wal_size,
            text=lambda value: size(round(value)),
        ),
    )
}
"""The metrics for which an alert can be set, by name."""


@dataclass(frozen=True, slots=True)
class Alert:
    """An alert that the user has configured: a metric, and the limit above which the alert is raised."""

    measure: Measure
    limit: float


def measure_named(written: str) -> Measure | None:
    """Return the metric with this name, label or first word of its name, ignoring case; None if there is none."""
    name = re.sub(r"[\s_]+", "-", written.strip().lower())
    for measure in MEASURES.values():
        if name in (measure.name, measure.label.replace(" ", "-"), measure.name.partition("-")[0]):
            return measure
    return None


def alert(name: str, limit: str) -> Alert:
    """Build an alert from a metric's name and the text of its limit.

    Raises:
        ValueError: There is no such metric, or the limit is invalid.
    """
    measure = measure_named(name)
    if measure is None:
        raise ValueError(f"there is no alert {name.strip()!r}: use one of {', '.join(MEASURES)}")
    try:
        return Alert(measure, measure.read(limit.strip()))
    except ValueError as error:
        raise ValueError(f"{measure.name}: {error}") from error


def parse_alert(text: str) -> Alert:
    """Parse the value of `--alert`, such as `oldest-due>5m`.

    Raises:
        ValueError: The text is not a valid alert.
    """
    name, over, limit = text.partition(">")
    if not over:
        raise ValueError(f'{text!r} is not an alert: write a name and a limit, such as "oldest-due>5m"')
    return alert(name, limit)


class Alarms:
    """Tracks which of the configured alerts are raised for one store, and which of those are silenced."""

    def __init__(self, alerts: Iterable[Alert] = ()) -> None:
        """Start with no alert raised. If two alerts are for the same metric, the last one is used."""
        self._alerts = {alert.measure.name: alert for alert in alerts}
        self._raised: dict[str, float] = {}
        self._silenced: set[str] = set()

    @property
    def needs_throughput(self) -> bool:
        """Whether snapshots must include the throughput."""
        return "failures-per-minute" in self._alerts

    def check_limits(self, snapshot: Snapshot) -> bool:
        """Compare a snapshot with the limits. Returns whether an alert is new, so that the bell must ring."""
        before = self._raised.keys()
        measured = {name: alert.measure.value(snapshot) for name, alert in self._alerts.items()}
        self._raised = {name: value for name, value in measured.items() if value > self._alerts[name].limit}
        self._silenced &= self._raised.keys()
        return not self._raised.keys() <= before

    def quiet(self) -> bool:
        """Silence the raised alerts until they clear and are raised again. Return whether any was not silenced."""
        loud = self.loud
        self._silenced |= self._raised.keys()
        return loud

    @property
    def loud(self) -> bool:
        """Whether an alert is raised and not silenced."""
        return bool(self._raised.keys() - self._silenced)

    @property
    def lines(self) -> list[str]:
        """One line of text for each raised alert, for example `oldest due 6m 02s, limit 5m`."""
        return [self._line(name) for name in self._raised]

    @property
    def problems(self) -> list[Problem]:
        """The raised alerts as problems of severity warning, for printed output, which has no title bar or bell."""
        return [
            Problem(
                kind=Kind.ALERT,
                severity=Severity.WARNING,
                weight=0,
                key=f"alert {name}",
                label="alert:",
                sentence=self._line(name),
                view=MEASURES[name].view,
            )
            for name in self._raised
        ]

    @property
    def badge(self) -> str:
        """The raised alerts in a few words for the title; empty if there are none."""
        lines = self.lines
        if not lines:
            return ""
        return f"▲ {lines[0].partition(',')[0]}" if len(lines) == 1 else f"▲ {len(lines)} alerts"

    def _line(self, name: str) -> str:
        measure, limit = MEASURES[name], self._alerts[name].limit
        return f"{measure.label} {measure.text(self._raised[name])}, limit {measure.text(limit)}"
