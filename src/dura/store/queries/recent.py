"""Reads recently ended tasks and failed attempts, and computes rates, throughput and durations."""

from __future__ import annotations

from datetime import datetime
from itertools import pairwise
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.states import State
from dura.db.counts import ERROR, MESSAGE
from dura.db.reading import ReadTransaction
from dura.records import TaskTimes, Throughput
from dura.records.requests import Period
from dura.store.outcomes import IS_NO_WRITE
from dura.store.queries.rows import error_in, grouped, moment_of
from dura.store.series import HOUR, REMOVED_BY_HOUR, REMOVED_LATELY

RATE_SECONDS: Final = 300.0
"""The longest period over which a rate is measured."""

_FEW: Final = 10
"""With at most this many tasks in `RATE_SECONDS`, a rate is averaged over that time instead of one minute."""

_BUCKETS: Final[dict[Period, tuple[int, float]]] = {"10m": (60, 10.0), "1h": (60, 60.0), "24h": (24, HOUR)}
"""For each period of the throughput chart, the number of buckets and the length of a bucket in seconds."""

_SAMPLE: Final = 5_000
"""Maximum number of completed tasks from which `task_times` are computed."""

_COMPLETED: Final = (
    "SELECT COUNT(*) FROM tasks WHERE state = 'completed' AND terminal_at > ? AND terminal_at <= ?"
)
_REMOVED: Final = """
    SELECT period, completed, failed FROM dura_removed_counts WHERE seconds = ? AND period >= ? AND period <= ?
"""
_FIRST_MOMENT: Final = "0000-00-00T00:00:00.000000+00:00"
"""Completes the name of a period to the stored time at which it begins."""

_FAILED: Final = "SELECT COUNT(*) FROM runs WHERE state = 'failed' AND failed_at > ? AND failed_at <= ?"


def latest_tasks(columns: str, state: State) -> str:
    """Return SQL for `columns` of the latest `:limit` tasks `t` that ended in `state` since `:since`."""
    return f"""
        SELECT {columns} FROM tasks t WHERE t.state = '{state}' AND t.terminal_at >= :since
        ORDER BY t.terminal_at DESC LIMIT :limit
    """  # noqa: S608 - constants


def latest_failures(columns: str) -> str:
    """Return SQL for `columns` of the latest `:limit` runs (alias `r`) that failed since `:since`."""
    return f"""
        SELECT {columns} FROM runs r WHERE r.state = 'failed' AND r.failed_at >= :since
        ORDER BY r.failed_at DESC LIMIT :limit
    """  # noqa: S608 - constants


def error_of(tx: ReadTransaction, run: str, *values: object) -> str:
    """Return the type and message of a run's error in one line. `run` is a condition on the runs `r`."""
    sql = f"SELECT {ERROR} AS type, {MESSAGE} AS message FROM runs r WHERE {run}"  # noqa: S608 - constants
    row = tx.first(sql, values)
    return error_in(row) if row else ""


class Ended(NamedTuple):
    """The number and rate of the ended tasks or failed attempts of one queue or one worker."""

    total: int
    first_at: str
    last_at: str
    per_minute: float


def ended_by(tx: ReadTransaction, latest: str, since: str, limit: int) -> tuple[dict[str, Ended], bool]:
    """Count the rows of `latest_tasks` or `latest_failures`, which need the columns `key` and `at`, by key.

    Also return whether `limit` was reached, so that there may be more.
    """
    times = {"since": since, "lately": add_seconds(tx.now, -RATE_SECONDS), "minute": add_seconds(tx.now, -60)}
    rows = tx.rows(
        f"""
        SELECT key, count(*) AS count, min(at) AS first_at, max(at) AS last_at,
               count(CASE WHEN at >= :lately THEN 1 END) AS lately,
               count(CASE WHEN at > :minute THEN 1 END) AS last_minute
        FROM ({latest}) latest GROUP BY key
        """,  # noqa: S608 - constants
        {**times, "limit": limit},
    )
    sampled = sum(row["count"] for row in rows) == limit
    period = rate_period(tx, min((row["first_at"] for row in rows), default=""), sampled=sampled)
    ended = {
        str(key): Ended(count, first, last, rate_of(lately, period, last_minute))
        for key, count, first, last, lately, last_minute in rows
        if key is not None
    }
    return ended, sampled


def rate_of(count: int, seconds: float, last_minute: int) -> float:
    """Return a rate per minute, given `count` events in the last `seconds` and `last_minute` in the last 60.

    If there are enough events, only the last minute is used, because a longer average would still show a
    burst or a pause that has ended.
    """
    return float(last_minute) if count > _FEW and seconds >= 60 else count * 60 / seconds


def rate_period(tx: ReadTransaction, first_at: str, *, sampled: bool) -> float:
    """Return the number of seconds over which to measure a rate, which is at most `RATE_SECONDS`.

    If only the latest rows were read (`sampled`), it is the time since the oldest of them, `first_at`.
    """
    first = moment_of(first_at) if sampled else None
    return RATE_SECONDS if first is None else min(max((tx.moment - first).total_seconds(), 1.0), RATE_SECONDS)


def throughput(tx: ReadTransaction, period: Period = "10m") -> Throughput:
    """Count the completed tasks and failed attempts in equal time buckets that end now.

    The counts include what cleanup has removed. Attempts are counted instead of failed tasks, because a
    requeued task is no longer failed, but its failure still happened.
    """
    buckets, seconds = _BUCKETS[period]
    edges = [add_seconds(tx.now, -seconds * number) for number in range(buckets + 1)]
    if seconds == HOUR:
        # Align the buckets to whole hours, because the counts of removed tasks are stored by the hour.
        edges[1:] = [f"{edge[:13]}:00:00.000000{edge[26:]}" for edge in edges[:-1]]
    spans = [(start, end) for end, start in pairwise(edges)]
    completed, failed = tx.counts(_COMPLETED, spans), tx.counts(_FAILED, spans)
    counted = REMOVED_BY_HOUR if seconds == HOUR else REMOVED_LATELY
    # A stored count belongs to the bucket in which its period begins.
    for period, good, bad in tx.rows(_REMOVED, (counted.seconds, edges[-1][: counted.chars], edges[0])):
        start = period + _FIRST_MOMENT[counted.chars :]
        if (bucket := sum(edge > start for edge in edges[1:])) < buckets:
            completed[bucket] = (completed[bucket] or 0) + good
            failed[bucket] = (failed[bucket] or 0) + bad
    return Throughput(
        bucket_seconds=seconds,
        ends_at=tx.moment,
        completed=tuple(reversed(completed)),
        failed=tuple(reversed(failed)),
    )


def task_times(tx: ReadTransaction, period: Period) -> tuple[TaskTimes, ...]:
    """Return statistics on how long the latest completed tasks waited and ran, for each task name.

    The names that used the most time in total come first.
    """
    buckets, seconds = _BUCKETS[period]
    tasks = timed_tasks(tx, add_seconds(tx.now, -buckets * seconds), _SAMPLE)
    found = [
        TaskTimes(
            name=name,
            completed=len(alike),
            capped=len(tasks) == _SAMPLE,
            wait_median=_part([task.waited for task in alike], 0.5),
            wait_p95=_part([task.waited for task in alike], 0.95),
            run_median=_part([task.ran for task in alike], 0.5),
            run_p95=_part([task.ran for task in alike], 0.95),
        )
        for name, alike in grouped(tasks, lambda task: task.name).items()
    ]
    return tuple(sorted(found, key=lambda times: times.run_median * times.completed, reverse=True))


class TimedTask(NamedTuple):
    """A completed task. Durations are in seconds."""

    name: str
    ended_at: str
    waited: float
    """Seconds that the task's last attempt waited for a worker, or 0 if that is no longer known."""
    ran: float
    """Seconds that the task executed, excluding the time in which it was parked."""
    is_measured: bool
    """Whether `ran` is accurate. If not, it includes a wait for a worker and lacks the work before parking."""
    took: float
    """Seconds that the task took, including its retries and its waits for workers, limits and rates.

    Other waits are excluded, as far as they can be told apart.
    """
    life: float


def timed_tasks(tx: ReadTransaction, since: str, limit: int) -> list[TimedTask]:
    """Return the durations of the latest tasks that completed since `since`.

    A run was parked if its due time is after its start. Its execution time is then the sum of its steps'
    durations or, if it has none, the time since it was last due.
    """
    columns = "t.task_id, t.task_name, t.last_attempt_run, t.terminal_at, t.enqueue_at, t.first_started_at, t.limit_key"
    of_task = f"FROM checkpoints c WHERE c.task_id = t.task_id AND {IS_NO_WRITE}"
    rows = tx.rows(
        f"""
        SELECT t.task_name, t.terminal_at, t.enqueue_at, t.first_started_at, r.available_at, r.started_at, t.limit_key,
               CASE WHEN r.available_at > r.started_at THEN (SELECT CAST(sum(c.microseconds) AS INTEGER) {of_task}) END,
               CASE WHEN r.available_at > t.first_started_at
                   THEN (SELECT count(*) - count(c.microseconds) {of_task}) END
        FROM ({latest_tasks(columns, State.COMPLETED)}) t CROSS JOIN runs r ON r.run_id = t.last_attempt_run
        """,  # noqa: S608 - constants
        {"since": since, "limit": limit},
    )
    found = []
    for name, ended_at, *times, key, microseconds, waits in rows:
        try:
            ended = datetime.fromisoformat(ended_at)
            life, first, due, started = [
                max((ended - datetime.fromisoformat(each)).total_seconds(), 0.0) for each in times
            ]
            ran = min(due, started) if microseconds is None else int(microseconds) / 1e6
        except (ValueError, TypeError, OverflowError):
            continue  # A time is missing or invalid, so the row is damaged.
        is_measured = microseconds is not None or due >= started
        took = max(ran, due) if waits else max(first, due) if key is None else life
        found.append(TimedTask(str(name), ended_at, max(due - started, 0.0), ran, is_measured, took, life))
    return found


def _part(values: list[float], part: float) -> float:
    """Return the quantile `part` of the values, such as the median for 0.5."""
    return sorted(values)[min(int(part * len(values)), len(values) - 1)]
