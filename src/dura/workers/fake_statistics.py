"""Writes invented history for the demo and for tests: statistics of task names, and stopped pools."""

import json
from collections.abc import Callable, Sequence
from typing import Final

from dura.base.ids import new_id
from dura.engine import DurableEngine
from dura.store.claims import pool_registry
from dura.store.statistics.recorder import reset_judgements
from dura.store.statistics.time_series import (
    DAY,
    HOUR,
    LATEST,
    REMOVED_BY_HOUR,
    REMOVED_LATELY,
    Durations,
    Period,
    periods_of,
    record_removed,
    replace_periods,
    text_at,
)
from dura.workers.background.pool_heartbeat import DURA_VERSION

__all__ = ["Durations", "Period", "add_removed_counts", "add_stopped_pool", "change_series", "learn_anew"]

_ALL_ROWS: Final = 1_000_000


def change_series(engine: DurableEngine, name: str, change: Callable[[list[Period]], list[Period]]) -> None:
    """Replace the recorded statistics of a task name with `change(periods)`. Periods are ordered oldest first."""
    values = (name, "", _ALL_ROWS)
    before = periods_of(engine.database.read(lambda db: db.execute(LATEST, values).fetchall()))
    after = change(before)
    engine.database.write(lambda tx: replace_periods(tx, name, before, after))


def add_removed_counts(engine: DurableEngine, periods: Sequence[Period]) -> None:
    """Count the tasks of these periods as removed by a cleanup, so that the throughput includes them."""
    rows = [
        (counted.seconds, text_at(each.began)[: counted.chars], each.completed, each.failed_attempts)
        for counted in (REMOVED_BY_HOUR, REMOVED_LATELY)
        for each in periods
        if each.began > engine.now().timestamp() - min(counted.kept_seconds, DAY + HOUR)
    ]
    engine.database.write(lambda tx: record_removed(tx, rows))


def learn_anew(engine: DurableEngine) -> None:
    """Discard each task name's symptoms and baseline, so that the recorder derives them from the changed series.

    The recorder does so over the following minutes.
    """
    engine.database.write(reset_judgements)


def add_stopped_pool(
    engine: DurableEngine, host: str, pid: int, names: Sequence[str], *, started: float, stopped: float
) -> None:
    """Record a stopped pool that served these task names from `started` to `stopped`, both in Unix seconds.

    Add the oldest pool first.
    """
    pool = pool_registry.PoolFacts(
        pool_id=new_id(),
        host=host,
        pid=pid,
        version=DURA_VERSION,
        lock_number=None,
        file=None,
        workers="[]",
        concurrency=None,
        queues=None,
        tasks=json.dumps(dict.fromkeys(names, False)),
        schedules="[]",
        definitions="{}",
        started_at=text_at(started),
    )
    engine.database.write(lambda tx: pool_registry.add_stopped(tx, pool, text_at(stopped)))
