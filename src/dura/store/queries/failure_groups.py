"""Groups failed attempts by the type of their error, or by the step in which they failed.

For an unfiltered grouping by error, the store has counters (see `counts`), so the numbers are exact however
many attempts there are. Only the messages and the retries come from the latest attempts.

Otherwise the latest 5,000 attempts are read. If there are more, the
tasks that are currently failed are read separately, so that tasks with many attempts do not hide other tasks.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.states import State
from dura.db.connection import Row
from dura.db.counts import MESSAGE
from dura.db.reading import ReadTransaction
from dura.records import Condition, FailureBurst, FailureGroup, FailureGroups
from dura.records.constants import ERROR_TOTALS
from dura.records.error_counts import count_errors
from dura.store.queries.failures import (
    NO_TYPE,
    asking_attempts,
    attempts_with_tasks,
    group_key,
    last_attempts,
    latest_attempts,
)
from dura.store.queries.rows import by_column, error_in, grouped, moment_of

_SAMPLE: Final = 5_000
"""Maximum number of failed attempts, and of failed tasks, that are read."""

_DESCRIBED: Final = 500
"""How many attempts or failed tasks are read at once to describe groups whose numbers come from the counters."""

_MAX_SEARCHES: Final = 5
"""Maximum number of error types for which an extra query searches for failed tasks."""

_MAX_COUNTERS: Final = 2_000
"""Maximum number of pairs of an error and a task name whose counters are read."""

_BURST_SECONDS: Final = 300.0
"""Maximum gap between two failed attempts that count as part of the same burst, in seconds."""

_HOUR_BUCKET_SECONDS: Final = 300.0
_DAY_BUCKET_SECONDS: Final = 3600.0


class _Part(NamedTuple):
    """Totals of a group's failed attempts, for one task name or one five-minute period, which `of` names."""

    of: str
    tasks: int
    attempts: int
    first_at: str
    last_at: str
    message: str | None
    """The error message that all these attempts share, or None if their messages differ."""


def failure_groups(tx: ReadTransaction, by: str, where: Sequence[Condition] = ()) -> FailureGroups:
    """Group failed attempts by `error` or by `step`.

    The groups are sorted by how many of their tasks have failed or ask before undo, and then by their number
    of attempts, both descending. `where` has conditions on the tasks, but a condition on `error` applies to
    the attempt. `ERROR_TOTALS` groups by error, but reads no attempts only to describe the groups.
    """
    by, describes = ("error", False) if by == ERROR_TOTALS else (by, True)
    asking = asking_attempts(tx, by, where)
    counted = _counted(tx, asking, describes=describes) if by == "error" and not where else None
    found = counted or _sampled(tx, by, where, asking)
    counts = Counter(group_key(row, by) for row in asking)
    groups = (replace(group, asking=counts[group.key]) for group in found.groups)
    order = sorted(groups, key=lambda group: (-group.tasks - group.asking, -group.attempts, group.key))
    return replace(found, groups=tuple(order))


def _counted(tx: ReadTransaction, asking: Sequence[Row], *, describes: bool) -> FailureGroups | None:
    """Group all failed attempts by error, using the store's counters.

    Return None if there are too many counters, or if reading them took too long.
    """
    totals = tx.rows(
        "SELECT error, task_name, tasks, attempts, first_at, last_at, message, last_run FROM failure_counts "
        "WHERE period = '' AND attempts > 0 LIMIT ?",
        (_MAX_COUNTERS,),
    )
    of_the_last_day = tx.rows(
        """
        SELECT error, period, sum(tasks), sum(attempts), min(first_at), max(last_at),
               CASE WHEN count(message) = count(*) AND min(message) = max(message) THEN min(message) END
        FROM failure_counts WHERE period > ? AND attempts > 0 GROUP BY period, error
        """,
        (add_seconds(tx.now, -24 * _DAY_BUCKET_SECONDS),),
    )
    if len(totals) == _MAX_COUNTERS or tx.truncated:
        tx.truncated = False
        tx.restart_clock()
        return None
    groups, names, days = [], {}, by_column(of_the_last_day, "error")
    for error, rows in by_column(totals, "error").items():
        names[error], periods = [_Part(*row[1:-1]) for row in rows], [_Part(*row[1:]) for row in days[error]]
        _, run_id = max((row["last_at"], row["last_run"]) for row in rows)
        # The run may be missing, because cleanup can remove the latest attempt and leave earlier ones.
        run = tx.first(f"SELECT r.task_id, {MESSAGE} FROM runs r WHERE r.run_id = ?", (run_id,))  # noqa: S608
        task_id, message = run or ("", "")
        groups.append(_group(tx, "error", error or NO_TYPE, names[error], periods, task_id, (error, message)))
    oldest = tx.first("SELECT min(failed_at) FROM runs WHERE state = 'failed'")
    if describes:
        rows_of = _by_group("error", (*_latest_of_each(tx, names), *asking))
        groups = [_described(group, rows_of[group.key], asking, capped=False) for group in groups]
    return _groups("error", groups, sum(group.attempts for group in groups), oldest[0] if oldest else None)


def _latest_of_each(tx: ReadTransaction, names: Mapping[str, Sequence[_Part]]) -> list[Row]:
    """Return the latest failed attempts, plus more failed tasks for the errors that these attempts underrepresent."""
    was_truncated = tx.truncated
    rows = latest_attempts(tx, _DESCRIBED)
    found = Counter(row["type"] for row in rows if row["is_last"])
    failed = Counter({error: sum(part.tasks for part in parts) for error, parts in names.items()})
    for error, _ in (failed - found).most_common(_MAX_SEARCHES):
        until = max(part.last_at for part in names[error] if part.tasks)
        rows += last_attempts(tx, _DESCRIBED, until, rows)
    # The totals are exact even if these queries were cut short, and each group says how much of it was read.
    tx.truncated = was_truncated
    return rows


def _sampled(
    tx: ReadTransaction, by: str, where: Sequence[Condition], asking: Sequence[Row]
) -> FailureGroups:
    """Group the latest failed attempts, plus the attempts in `asking`, without using the counters.

    `asking` has the attempts whose tasks now wait for an operator to choose between resuming and undoing.
    """
    attempts = list(attempts_with_tasks(tx, by, where, _SAMPLE))
    capped = len(attempts) == _SAMPLE or tx.truncated
    since = attempts[-1]["failed_at"] if attempts else None
    tasks: list[Row] = []
    if capped:
        tx.restart_clock()
        tasks = list(attempts_with_tasks(tx, by, where, _SAMPLE, latest=True))
    rows_of = _by_group(by, (*attempts, *tasks, *asking))
    groups = [
        _group(
            tx, by, key, _parts(rows, "name"), _parts(rows, "period"), rows[0]["task_id"],
            (rows[0]["type"], rows[0]["message"]), since if capped else None,
        )
        for key, rows in rows_of.items()
    ]  # fmt: skip
    groups = [_described(group, rows_of[group.key], asking, capped=capped) for group in groups]
    tasks_capped = capped and (len(tasks) == _SAMPLE or tx.truncated)
    return _groups(by, groups, len(attempts), since, capped=capped, tasks_capped=tasks_capped)


def _parts(attempts: Iterable[Row], column: str) -> list[_Part]:
    return [
        _Part(
            of,
            sum(bool(row["is_last"]) for row in rows),
            len(rows),
            min(row["failed_at"] for row in rows),
            max(row["failed_at"] for row in rows),
            rows[0]["message"] if len({row["message"] for row in rows}) == 1 else None,
        )
        for of, rows in by_column(attempts, column).items()
    ]


# --- what both make of them -------------------------------------------------------------------------------------------


def _by_group(by: str, rows: Iterable[Row]) -> defaultdict[str, list[Row]]:
    return grouped({row["run_id"]: row for row in rows}.values(), lambda row: group_key(row, by))


def _described(
    group: FailureGroup, rows: Sequence[Row], asking: Sequence[Row], *, capped: bool
) -> FailureGroup:
    """Return the group with its retry count, commonest errors and example task filled in from `rows`."""
    rows = sorted(rows, key=lambda row: (str(row["failed_at"]), str(row["run_id"])), reverse=True)
    capped = capped or len(rows) < group.attempts
    retried = [row for row in rows if row["is_retried"]]
    if group.tasks:
        shown = [row for row in rows if row["is_last"]]
    else:
        shown = [row for row in asking if group_key(row, group.by) == group.key] or retried or rows
    error_of: dict[str, str] = {}
    for row in shown:
        error_of.setdefault(str(row["task_id"]), error_in(row))
    errors = count_errors(list(error_of.values()))
    return replace(
        group,
        retrying=len(retried),
        retrying_capped=capped,
        recovered=not capped and all(row["task_state"] == State.COMPLETED for row in rows),
        errors=errors,
        example_task_id=next(
            (task for task, error in error_of.items() if error == errors.commonest[0][0]), None
        ),
    )


def _groups(
    by: str,
    groups: list[FailureGroup],
    attempts: int,
    since: str | None,
    *,
    capped: bool = False,
    tasks_capped: bool = False,
) -> FailureGroups:
    return FailureGroups(
        by=by,
        groups=tuple(groups),
        attempts=attempts,
        capped=capped,
        tasks_capped=tasks_capped,
        reaches_to=moment_of(since),
        hour_bucket_seconds=_HOUR_BUCKET_SECONDS,
        day_bucket_seconds=_DAY_BUCKET_SECONDS,
    )


def _group(
    tx: ReadTransaction,
    by: str,
    key: str,
    names: list[_Part],
    periods: list[_Part],
    latest_task_id: str,
    latest_error: tuple[str | None, str | None],
    complete_since: str | None = None,
) -> FailureGroup:
    """Build a `FailureGroup` from its totals per task name (`names`) and per five minutes (`periods`).

    If not all attempts were read, `complete_since` is the time after which none is missing.
    """
    since = complete_since or ""
    hour, day = _starts_of_periods(tx.now)
    return FailureGroup(
        by=by,
        key=key,
        tasks=sum(part.tasks for part in names),
        attempts=sum(part.attempts for part in names),
        names=tuple(sorted(part.of for part in names)),
        hour=_bars(periods, hour, since),
        day=_bars(periods, day, since),
        latest_at=moment_of(max(part.last_at for part in names)),
        latest_task_id=latest_task_id,
        latest_error=": ".join(str(part) for part in latest_error if part),
        burst=_burst(names, periods, complete_since),
    )


@lru_cache(maxsize=1)
def _starts_of_periods(now: str) -> tuple[list[str], list[str]]:
    """Return the starts of the last 12 five-minute periods and of the last 24 hours, newest first.

    The result is cached, because every group needs the same one.
    """
    hour = [_five_minutes(add_seconds(now, -_HOUR_BUCKET_SECONDS * back)) for back in range(12)]
    return hour, [add_seconds(now, -_DAY_BUCKET_SECONDS * back)[:13] for back in range(24)]


def _five_minutes(moment: str) -> str:
    """Round a stored time down to five minutes, in the format of `failure_counts.period`."""
    return f"{moment[:14]}{int(moment[14:16]) // 5 * 5:02}"


def _bars(periods: list[_Part], starts: list[str], complete_since: str) -> tuple[int | None, ...]:
    """Return the number of attempts per bar of a chart, oldest first, with None for an unknown number.

    `starts` has the start time of each bar, newest first.
    """
    counts: Counter[str] = Counter()
    for part in periods:
        counts[part.of[: len(starts[0])]] += part.attempts
    return tuple(counts[start] or (0 if start > complete_since else None) for start in reversed(starts))


def _burst(names: list[_Part], periods: list[_Part], complete_since: str | None) -> FailureBurst:
    """Summarise a group's latest burst: its latest failed attempts, back to a gap of over five minutes."""
    since, found = None, []
    for part in sorted(periods, reverse=True):
        first, last = moment_of(part.first_at), moment_of(part.last_at)
        if first is None or last is None or (since and (since - last).total_seconds() > _BURST_SECONDS):
            break
        since = first
        found.append(part)
    began = found[-1].first_at if found else ""
    reach = moment_of(complete_since)
    return FailureBurst(
        since=since,
        attempts=sum(part.attempts for part in found),
        tasks=sum(part.tasks for part in found),
        names=tuple(
            part.of for part in sorted(names, key=lambda part: -part.attempts) if part.last_at >= began
        ),
        alike=len({part.message for part in found}) == 1 and found[0].message is not None,
        capped=since is not None and reach is not None and (since - reach).total_seconds() <= _BURST_SECONDS,
    )
