"""Finds the symptoms for the monitor.

Normally a pool has recorded them. Otherwise they are worked out from the rows of the last minute.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from dura.base.states import LIVE
from dura.db.reading import LAST_ROWID, ReadTransaction
from dura.records import CountRow, FailingTasks, PoolRow, Symptom
from dura.records.pools import living
from dura.store.queries.health.judgements import judgements, recorded_until
from dura.store.queries.health.measuring import ends, presents
from dura.store.queries.health.rules import ENOUGH, Evidence, judge
from dura.store.queries.health.usual import Usual
from dura.store.series import HOUR, MINUTE, Period, text_at

SAMPLE: Final = 500
"""Maximum number of rows that each query reads."""

_FRESH_SECONDS: Final = 2.5 * MINUTE

_AFTER_NOW: Final = "9"
"""An upper bound for stored times. They are compared as text, so this sorts after any year below 9000."""

_ARRIVED: Final = f"""
    SELECT t.task_name FROM (SELECT task_name, enqueue_at FROM tasks WHERE rowid < {LAST_ROWID}
        ORDER BY rowid DESC LIMIT ?) t
    WHERE t.enqueue_at >= ?
"""  # noqa: S608 - a constant

_STARTED: Final = """
    SELECT t.task_name FROM (SELECT task_id, started_at FROM runs WHERE state = 'running'
        ORDER BY claim_expires_at DESC LIMIT ?) r
    CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.started_at > ?
"""
"""Finds the running tasks that have started recently. Nothing shows whether a running task makes progress, so
only its start counts as a sign of life."""


def symptoms(
    tx: ReadTransaction, counts: Sequence[CountRow], pools: Sequence[PoolRow], failing: Sequence[FailingTasks]
) -> tuple[Symptom, ...]:
    """Return the current symptoms, such as stuck or failing, of all task names."""
    live = {row.name for row in counts if row.state in LIVE}
    until = recorded_until(tx)
    is_fresh = until is not None and abs((tx.moment - until).total_seconds()) < _FRESH_SECONDS
    if is_fresh or (tx.records_series and living(pools)):
        held = (
            each for found in judgements(tx, unwell_only=True).values() for each in found.symptoms.values()
        )
        # Hide a symptom at once if its tasks have all ended, without waiting for the next recording.
        return tuple(each.symptom for each in held if not each.symptom.tasks or each.symptom.name in live)
    return tuple(_unrecorded(tx, counts, failing)) if live else ()


def recording_lags(tx: ReadTransaction, pools: Sequence[PoolRow]) -> bool:
    """Whether a task completed over five minutes ago that the running pools have still not recorded.

    If so, the statistics are out of date, and the absence of symptoms means nothing.
    """
    if not (tx.records_series and living(pools)):
        return False
    now, until = tx.moment.timestamp(), recorded_until(tx)
    since = max(now - HOUR, 0.0 if until is None else until.timestamp())
    unrecorded = (
        "SELECT 1 FROM tasks WHERE state = 'completed' AND terminal_at >= ? AND terminal_at < ? LIMIT 1"
    )
    late = now - 2 * _FRESH_SECONDS
    return since < late and tx.first(unrecorded, (text_at(since), text_at(late))) is not None


def _unrecorded(
    tx: ReadTransaction, counts: Sequence[CountRow], failing: Sequence[FailingTasks]
) -> Iterator[Symptom]:
    """Find symptoms when no pool has recorded any history.

    The normal rules apply, but with a window of one minute, since nothing is known about the time before.
    """
    found = presents(tx, counts, failing, SAMPLE)
    if not any(each.owed or each.failing for each in found.values()):
        return
    now = tx.moment.timestamp()
    since = text_at(began := now - MINUTE)
    ended = ends(tx, since, _AFTER_NOW, SAMPLE)
    arrived, started = (
        Counter(str(name) for (name,) in tx.rows(sql, (SAMPLE, since))) for sql in (_ARRIVED, _STARTED)
    )
    for name, present in found.items():
        completed, owed = ended["completed"][name], present.owed.total()
        growth = arrived[name] - completed - ended["failed"][name] - ended["cancelled"][name]
        before = Period(began, began, owed=max(owed - growth, 0), waited_seconds=round(present.waited))
        last = Period(began, now, arrived[name], completed=completed, owed=owed, running=started[name])
        held = judge(Evidence(name, [before, last], present, Usual(), now, window=MINUTE), {})
        yield from (replace(each.symptom, since=None) for each in held.values())
        if "stuck" in held and completed and 0 < growth <= owed:
            yield Symptom(name=name, kind="growing", seconds=MINUTE, growth=growth, **present.line())
        if "failing" not in held and present.failing and present.failing.tasks >= max(ENOUGH, completed):
            yield Symptom(name=name, kind="failing", tasks=present.failing.tasks, completed=completed)
