"""Series of task names, written as a recorder would have written them."""

import json
import math
from collections.abc import Iterable
from typing import Any

from dura import DurableEngine
from dura.base import ids
from dura.store.claims import pool_registry
from dura.workers.fake_statistics import Durations, Period, add_stopped_pool, change_series

HOUR = 3_600


def period(engine: DurableEngine, ago: float, seconds: float = 60, ran: float = 1, **numbers: Any) -> Period:
    """A row that ended some seconds ago, whose completed tasks all ran equally long."""
    ended, durations = engine.now().timestamp() - ago, Durations()
    if numbers.get("completed"):
        durations.add(ran, numbers["completed"])
    return Period(began=ended - seconds, ended=ended, ran=durations, took=durations, **numbers)


def record(engine: DurableEngine, name: str, periods: Iterable[Period]) -> None:
    change_series(engine, name, lambda before: [*before, *periods])


def stopped_pool(engine: DurableEngine, name: str, ago: float, pid: int = 4711) -> None:
    """A pool that started some seconds ago, and ran for a minute."""
    started = engine.now().timestamp() - ago
    add_stopped_pool(engine, "web1", pid, [name], started=started, stopped=started + 60)


def living_pool(engine: DurableEngine) -> None:
    """A pool on another host, without tasks, whose heartbeat is fresh."""
    pool = pool_registry.PoolFacts(
        pool_id=ids.new_id(), host="elsewhere", pid=1, version="2.1.0", lock_number=None, file=None, workers="[]",
        concurrency=None, queues=None, tasks=json.dumps({}), schedules="[]", definitions="{}",
        started_at=engine.database.now(),
    )  # fmt: skip
    engine.database.write(lambda tx: pool_registry.register(tx, pool))


def bad_deploys(engine: DurableEngine, name: str) -> None:
    """A week with a daily rhythm, in which the tasks became slower two days ago, and began to fail 20 minutes ago."""
    minute = engine.now().minute

    def row(ago: int, seconds: int) -> Period:
        arrived = round((30 + 20 * math.cos(ago * math.tau / (24 * HOUR)) + ago // 60 % 7) * seconds / 60)
        bad = max(20 - ago // 60, 0)
        found = period(
            engine, ago, seconds, ran=2 if ago < 48 * HOUR else 0.8, arrived=arrived,
            completed=arrived // 2 if bad else arrived, failed_attempts=arrived // (3 if bad else 60),
            failed=bad // 6, owed=22 * bad, running=2, waited_seconds=25 * bad,
        )  # fmt: skip
        found.ran.add(5 if ago < 48 * HOUR else 2, arrived // 10)
        return found

    first = 60 * (minute + 60)
    record(engine, name, (row(ago, HOUR) for ago in range(first, 170 * HOUR, HOUR)))
    record(engine, name, (row(ago, 60) for ago in range(0, first, 60)))
    for pid, ago in enumerate((120 * HOUR, 48 * HOUR, 20 * 60), 4709):
        stopped_pool(engine, name, ago, pid)
