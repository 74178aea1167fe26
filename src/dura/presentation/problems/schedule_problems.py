"""Schedules that will not run, as problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

from dura.presentation.problems.problem import Kind, Problem, Severity, bound, seconds_since, text_filter
from dura.presentation.text import ago
from dura.records import Snapshot
from dura.records.pools import living
from dura.records.queues import OVERDUE_SECONDS
from dura.records.rows import strangers
from dura.text.display import plural, printable

_DEPLOY_SECONDS: Final = 300.0
"""How long after the start of a pool those with other code are expected to be replaced."""


def schedule_problems(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A problem for each schedule that an operator should know of."""
    yield from _schedules(snapshot, now)
    yield from _removed_schedules(snapshot, now)
    yield from _added_schedules(snapshot, now)
    yield from _stuck_schedules(snapshot)


def _schedules(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A line for each schedule of the code that is paused, or that no worker serves."""
    served = {name for pool in living(snapshot.pools) for name in pool.schedules}
    is_known = bool(snapshot.pools) and not strangers(snapshot.workers, snapshot.pools)
    for row in (row for row in snapshot.schedules if not row.added):
        kind, advice = Kind.SCHEDULE_UNSERVED, "start a worker that has it, or delete the schedule"
        cause = "no running worker has it"
        if row.name in served:
            cause, advice = (
                "its worker does not spawn it",
                "restart the worker, and check who holds the write lock",
            )
        if row.paused_at is not None:
            kind, advice = Kind.SCHEDULE_PAUSED, "resume the schedule"
            severity, what = Severity.NOTICE, f"has been paused for {ago(row.paused_at, now)}"
        elif seconds_since(row.next_at, snapshot.taken_at) > OVERDUE_SECONDS:
            severity, what = (
                Severity.CRITICAL,
                f"is overdue by {ago(row.next_at, now)}: {cause}",
            )
        elif is_known and row.name not in served:
            severity, what = Severity.WARNING, f"will not run: {cause}"
        else:
            continue
        yield Problem(
            kind=kind,
            severity=severity,
            weight=500,
            key=f"schedule {row.name}",
            label=f"schedule {printable(row.name)}",
            sentence=what,
            view="schedules",
            filter=text_filter(row.name),
            advice=advice,
            actions=("resume",) if kind is Kind.SCHEDULE_PAUSED else (),
            subject=row.name,
        )


def _stuck_schedules(snapshot: Snapshot) -> Iterator[Problem]:
    """A line for each schedule of the code that skips for a task that takes unusually long, and one per task for added ones."""
    for row in snapshot.schedules:
        if row.stuck and not row.added and (task := row.skipped_for) is not None:
            skipped = plural(row.skipped_in_a_row, "due time")
            yield Problem(
                kind=Kind.SCHEDULE_STUCK,
                severity=Severity.WARNING,
                weight=500,
                key=f"stuck schedule {row.name}",
                label=f"schedule {printable(row.name)}",
                sentence=printable(f"has skipped {skipped} in a row: its task is still {task.state}"),
                view="tasks",
                task_id=task.task_id,
                advice="find out why the task does not end, or cancel it",
                actions=("cancel",),
            )
    for group in (each for each in snapshot.added_schedules if each.stuck):
        count = bound(group.stuck, capped=group.stuck_capped)
        what = "keeps skipping: its task has" if count == "1" else "keep skipping: their tasks have"
        yield _problem_of_added(
            group.task_name,
            f"{what} not ended",
            count=count,
            key="stuck",
            kind=Kind.SCHEDULE_STUCK,
            severity=Severity.WARNING,
            advice="find out why the tasks do not end, or cancel them",
            actions=("cancel",),
        )


def _removed_schedules(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A line for each schedule that a deploy or an operator has removed, while a pool still has it."""
    pools = living(snapshot.pools)
    for name in snapshot.removed_schedules:
        if (pool := next((each for each in pools if name in each.schedules), None)) is None:
            continue
        is_deploy = any(
            name not in each.schedules and seconds_since(each.started_at, now) < _DEPLOY_SECONDS
            for each in pools
        )
        yield Problem(
            kind=Kind.SCHEDULE_UNSERVED,
            severity=Severity.NOTICE if is_deploy else Severity.WARNING,
            weight=500,
            key=f"schedule {name}",
            label=f"schedule {printable(name)}",
            sentence=printable(
                f"will not run: it was removed, but worker {pool.host}:{pool.pid} still has it"
            ),
            view="audit",
            filter=text_filter(name),
            advice="restart that worker: with the same code to bring it back, or with code that lacks it",
        )


def _added_schedules(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """For each task, a line if added schedules are overdue or not served, and one if some are paused."""
    served = {name for pool in living(snapshot.pools) for name in pool.task_names}
    is_known = bool(snapshot.pools) and not strangers(snapshot.workers, snapshot.pools)
    for group in snapshot.added_schedules:
        cause, advice = (
            "no running worker has the task",
            "start a worker that has it, or remove the schedules",
        )
        if group.task_name in served:
            cause, advice = "the workers are behind", "read their log, and check who holds the write lock"
        lines = []
        if group.overdue:
            count = bound(group.overdue, capped=group.overdue_capped)
            late = "is overdue by" if group.overdue == 1 else "are overdue by up to"
            lines.append((Severity.CRITICAL, count, f"{late} {ago(group.next_at, now)}: {cause}"))
        elif is_known and group.next_at is not None and group.task_name not in served:
            lines.append((Severity.WARNING, "the added", f"will not run: {cause}"))
        if group.paused:
            count = bound(group.paused, capped=group.paused_capped)
            lines.append((Severity.NOTICE, count, "is paused" if group.paused == 1 else "are paused"))
        for severity, count, what in lines:
            is_pause = severity is Severity.NOTICE
            yield _problem_of_added(
                group.task_name,
                what,
                count=count,
                key="paused" if is_pause else "unserved",
                kind=Kind.SCHEDULE_PAUSED if is_pause else Kind.SCHEDULE_UNSERVED,
                severity=severity,
                advice="resume the schedules" if is_pause else advice,
                actions=("resume",) if is_pause else (),
            )


def _problem_of_added(task_name: str, what: str, *, count: str, key: str, **fields: Any) -> Problem:
    """Return the line that says `what` about so many added schedules of a task. `fields` are further fields of `Problem`."""
    return Problem(
        weight=500,
        key=f"{key} schedules of {task_name}",
        label=f"{count} {'schedule' if count == '1' else 'schedules'}",
        sentence=f"of {printable(task_name)} {what}",
        view="schedules",
        filter=text_filter(task_name),
        **fields,
    )
