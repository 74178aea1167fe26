"""Finds the tasks that gave up while their name was failing no more often than it usually does."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from dura.states import State
from dura.store.core.connection import Row
from dura.store.queries.health.rules import ENOUGH
from dura.store.queries.health.usual import LEARNT_AFTER, fails_too_often, learning_edge, series_of, usual_of
from dura.store.queries.read_transaction import ReadTransaction
from dura.store.queries.recent import tasks_ended_by
from dura.store.upkeep.series import Period, by_hour, text_at

_SAMPLE: Final = 2_000
"""How many of the completed tasks are read that no pool has recorded yet."""

_MOST_WHILE_LEARNING: Final = 0.05
"""The share of failed tasks that counts as usual while a name's history is shorter than `LEARNT_AFTER`.

The name's own share is not trusted yet, because its tasks may have been broken from the start.
"""


def usual_give_ups(tx: ReadTransaction, tasks: Sequence[Row], since: str) -> set[str]:
    """Return the ids of the usual ones among tasks that gave up since a time. Their rows have `task_id`, `task_name` and `terminal_at`."""
    if not tasks:
        return set()
    now, by_name = tx.moment.timestamp(), defaultdict(list)
    for row in tasks:
        by_name[str(row["task_name"])].append(row)
    recorded = {name: series_of(tx, name) for name in by_name}
    until = max([since, *(text_at(each[-1].ended) for each in recorded.values() if each)])
    latest, sampled = tasks_ended_by(tx, "t.task_name", State.COMPLETED, since=until, limit=_SAMPLE)
    sample_began = min(each.first_at for each in latest) if sampled else ""
    completed = {each.key: each.total for each in latest}
    found: set[str] = set()
    for name, rows in by_name.items():
        history = [*by_hour(recorded[name]), Period(now, now, completed=completed.get(name, 0))]
        hours = [each for each in history if text_at(each.ended) >= since]
        if any(each.completed for each in hours) and (share := _usual_share(history, now)):
            found |= {row["task_id"] for row in rows} - {*_too_many(rows, hours, share, sample_began)}
    return found


def _usual_share(history: Sequence[Period], now: float) -> float:
    """Return the share of a name's tasks that usually fail for good, or 0 if too little is known."""
    usual = usual_of(history, learning_edge(history, now))
    if usual.completed >= ENOUGH and history[0].began <= now - LEARNT_AFTER:
        return usual.failed
    return _MOST_WHILE_LEARNING if sum(each.completed for each in history) >= ENOUGH else 0.0


def _too_many(rows: Sequence[Row], hours: Sequence[Period], share: float, sample_began: str) -> Iterator[str]:
    """The tasks of each hour with a share well above the usual, and those of the latest hours if they have one together."""
    ends, gave_up = [text_at(each.ended) for each in hours[:-1]], defaultdict(list)
    for row in rows:
        # One that is older than the sample has nothing to be compared with until it is recorded.
        if (place := bisect_left(ends, at := str(row["terminal_at"]))) < len(ends) or at >= sample_began:
            gave_up[place].append(row["task_id"])
    later: list[str] = []
    completed = 0
    for place, hour in reversed([*enumerate(hours)]):
        later, completed = later + gave_up[place], completed + hour.completed
        if fails_too_often(len(gave_up[place]), hour.completed, share):
            yield from gave_up[place]
        elif fails_too_often(len(later), completed, share):
            yield from later
