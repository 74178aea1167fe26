"""Which of the tasks that gave up are no more than the usual share of their name.

The usual share is that of the tasks that failed in the older half of the name's history, without the hours that stand out.
"""

from __future__ import annotations

import json
import math
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final

from dura.clock import add_seconds
from dura.states import State
from dura.store.core.connection import Row
from dura.store.queries.read_transaction import ReadTransaction
from dura.store.queries.recent import tasks_ended_by

_SAMPLE: Final = 2_000
"""How many of the completed tasks are read that no pool has recorded yet."""

_ENOUGH: Final = 10
"""How many tasks must have completed in the older half of the history."""

_LEARNING_SECONDS: Final = 12 * 3_600.0
_MOST_WHILE_LEARNING: Final = 0.05
"""The largest usual share of a name whose history is shorter than `_LEARNING_SECONDS`. It may have been broken from the start."""

_MULTIPLE: Final = 3
"""A share is well above the usual from this multiple on, or from halfway to all tasks."""

_UNLIKELY: Final = math.log(100_000)
"""Chance must explain such a share less than once in this many times."""


@dataclass(slots=True)
class _Hour:
    """The tasks of a name that ended in an hour, or since the latest recording."""

    ended_at: str
    completed: int
    failed: int
    gave_up: list[str] = field(default_factory=list)
    """The ids of those that are judged."""


def usual_give_ups(tx: ReadTransaction, tasks: Sequence[Row], since: str) -> set[str]:
    """Return the ids of the usual ones among tasks that gave up since a time. Their rows have `task_id`, `task_name` and `terminal_at`."""
    if not tasks:
        return set()
    hours = _recorded(tx, sorted({str(row["task_name"]) for row in tasks}))
    until = max((each[-1].ended_at for each in hours.values() if each), default=since)
    latest, sampled = tasks_ended_by(
        tx, "t.task_name", State.COMPLETED, since=max(since, until), limit=_SAMPLE
    )
    sample_began = min(each.first_at for each in latest) if sampled else ""
    completed = {each.key: each.total for each in latest}
    for name, history in hours.items():
        history.append(_Hour(tx.now, completed.get(name, 0), 0))
    for row in tasks:
        history, at = hours[str(row["task_name"])], str(row["terminal_at"])
        hour = history[bisect_left(history, at, hi=len(history) - 1, key=lambda each: each.ended_at)]
        # One that is older than the sample has nothing to be compared with until it is recorded.
        if hour is not history[-1] or at >= sample_began:
            hour.gave_up.append(row["task_id"])
            hour.failed += hour is history[-1]
    shares = {name: _usual_share(history, tx.now, since) for name, history in hours.items()}
    usual = {row["task_id"] for row in tasks if shares[str(row["task_name"])]}
    for name, history in hours.items():
        if shares[name]:
            usual.difference_update(
                _too_many([each for each in history if each.ended_at >= since], shares[name])
            )
    return usual


def _recorded(tx: ReadTransaction, names: Sequence[str]) -> dict[str, list[_Hour]]:
    """The hours of each name, the oldest first."""
    hours: dict[str, list[_Hour]] = {name: [] for name in names}
    sql = """
        SELECT task_name, max(ended_at), CAST(sum(completed) AS BIGINT), CAST(sum(failed) AS BIGINT) FROM dura_series
        WHERE task_name IN (SELECT value FROM json_each(?)) GROUP BY task_name, substr(ended_at, 1, 13) ORDER BY 2
    """
    for name, ended_at, completed, failed in tx.rows(sql, (json.dumps(names),)) if tx.records_series else ():
        hours.setdefault(str(name), []).append(_Hour(str(ended_at), max(completed, 0), max(failed, 0)))
    return hours


def _usual_share(history: Sequence[_Hour], now: str, since: str) -> float:
    """Return 0 if too little is known, or if no task has completed since the given time."""
    totals = [*accumulate(each.completed + each.failed for each in history)]
    older = history[: bisect_left(totals, totals[-1] / 2) + 1]
    if sum(each.completed for each in older) < _ENOUGH or not any(
        each.completed for each in history if each.ended_at >= since
    ):
        return 0.0
    if share := _share(older):
        share = _share([each for each in older if not _excess(each.failed, each.completed, share)])
    is_learning = history[0].ended_at > add_seconds(now, -_LEARNING_SECONDS)
    return min(share, _MOST_WHILE_LEARNING) if is_learning else share


def _share(hours: Sequence[_Hour]) -> float:
    return sum(each.failed for each in hours) / max(sum(each.failed + each.completed for each in hours), 1)


def _too_many(hours: Sequence[_Hour], usual: float) -> Iterator[str]:
    """The tasks of each hour with a share well above the usual, and those of the latest hours if they have one together."""
    failed = completed = 0
    worst = (0.0, len(hours))
    for index, hour in reversed([*enumerate(hours)]):
        if _excess(len(hour.gave_up), hour.completed, usual):
            yield from hour.gave_up
        failed, completed = failed + len(hour.gave_up), completed + hour.completed
        worst = max(worst, (_excess(failed, completed, usual), index))
    for hour in hours[worst[1] :]:
        yield from hour.gave_up


def _excess(failed: int, completed: int, usual: float) -> float:
    """How unlikely so many failures are, as the exponent of the Chernoff bound. It is 0 unless they are well above the usual."""
    tasks = failed + completed
    if not failed or usual >= 1 or failed / tasks < min(_MULTIPLE * usual, (1 + usual) / 2):
        return 0.0
    parts = ((failed, usual), (completed, 1 - usual))
    exponent = sum(count * math.log(count / tasks / share) for count, share in parts if count)
    return exponent if exponent > _UNLIKELY else 0.0
