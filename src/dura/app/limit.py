"""What tasks and steps with the same key share: a limit, a rate, or one start."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dura.app.key_format import check_format
from dura.checks import check_integer, seconds_of
from dura.errors import InvalidValue, shown
from dura.store.operations.rates import Demand
from dura.text.durations import Duration, is_unit

_LONGEST_SECONDS: Final = 366 * 86_400.0

_MOST_CALLS: Final = 10**12
"""In one period. The sum of all costs has to fit into 64 bits."""

_LONGEST_KEY: Final = 400
"""Characters. PostgreSQL cannot index every key, and a rate's key is only stored when the task runs, too late to refuse it."""

_QUIET_PERIODS: Final = 10
"""How many of its quiet periods a debounced task waits at most, by default."""


@dataclass(frozen=True, slots=True)
class Limit:
    """How many tasks with the same key may have begun and not ended: `@app.task(limit=Limit("order:{order_id}", 1))`.

    Args:
        key: A format string that may name parameters of the task's function. All tasks with the same key share the limit, whatever their
            functions are.
        count: How many of them. By default, tasks count while they sleep or wait too.
        only_running: Count only tasks that run or wait for a worker. A task gives up its slot whenever it is parked, and gets in line
            for another one when it is due.
    """

    key: str
    count: int = 1
    only_running: bool = field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "limit")
        check_integer(self.count, "a limit's count", least=1)
        if not isinstance(self.only_running, bool):
            raise InvalidValue(f"only_running must be True or False, not {shown(self.only_running)}")


@dataclass(frozen=True, slots=True)
class Rate:
    """How many calls with the same key may begin within any period, in all processes together: `Rate("crm:{tenant}", 100, per=60)`.

    A call that has to wait takes no worker and uses up no attempt.

    Args:
        key: A format string that may name parameters of the task's function, or of the step's. All tasks and steps with the same key
            share the rate, so give them the same numbers.
        count: How many calls; for steps with a `cost`, the sum of their costs.
        per: The period, in seconds, as a timedelta, or as text such as `"15m"` or `"minute"`; up to a year.
    """

    key: str
    count: int
    per: Duration = field(kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "rate")
        if check_integer(self.count, "a rate's count", least=1) > _MOST_CALLS:
            raise InvalidValue(f"a rate's count must be at most {_MOST_CALLS:,}, not {shown(self.count)}")
        _check_period(self._period(), "per")

    def demand(self, key: str, cost: int = 1) -> Demand:
        """What a call with this key needs of the store."""
        if len(key) > _LONGEST_KEY or "\0" in key:
            from hashlib import sha256  # Takes long to load.

            key = key[:100].replace("\0", "") + "…" + sha256(key.encode()).hexdigest()
        return Demand(key, self.count, seconds_of(self._period(), "per"), cost)

    def _period(self) -> Duration:
        return f"1 {self.per}" if isinstance(self.per, str) and is_unit(self.per) else self.per


@dataclass(frozen=True, slots=True)
class Debounce:
    """Lets one task stand for a burst of spawns: `@app.task(debounce=Debounce("index:{page}", 30, at_most=300))`.

    Until the task begins, each spawn with its key replaces its arguments and moves its start and its deadline. After that, a
    spawn makes a new task.

    Args:
        key: A format string that may name parameters of the task's function.
        quiet: How long after the latest spawn the task starts.
        at_most: How long after the first spawn it starts at the latest; by default ten times `quiet`.
    """

    key: str
    quiet: Duration
    at_most: Duration | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "debounce")
        quiet = _check_period(self.quiet, "quiet")
        if self.at_most is not None and _check_period(self.at_most, "at_most") < quiet:
            raise InvalidValue(
                f"at_most ({shown(self.at_most)}) must not be shorter than quiet ({shown(self.quiet)})"
            )

    def seconds(self) -> tuple[float, float]:
        """`quiet` and `at_most`."""
        quiet = seconds_of(self.quiet, "quiet")
        return quiet, _QUIET_PERIODS * quiet if self.at_most is None else seconds_of(self.at_most, "at_most")


def _check_period(period: Duration, what: str) -> float:
    if not 0 < (seconds := seconds_of(period, what)) <= _LONGEST_SECONDS:
        raise InvalidValue(f"{what} must be more than 0 seconds and at most a year, not {shown(period)}")
    return seconds
