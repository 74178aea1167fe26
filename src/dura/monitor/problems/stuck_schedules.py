"""Finds the problems of schedules that will not run, or whose tasks do not complete."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, Final

from dura.base.text.display import plural, printable
from dura.monitor.format.cells import state_word
from dura.monitor.format.format_values import ago
from dura.monitor.problems.failed_tasks import undone_remedy
from dura.monitor.problems.problem import (
    Kind,
    Problem,
    Severity,
    bound,
    field_filter,
    seconds_since,
    text_filter,
)
from dura.records import Snapshot
from dura.records.monitor.list_rows import OVERDUE_SECONDS, strangers
from dura.records.monitor.pools import living

_DEPLOY_SECONDS: Final = 300.0
"""Seconds after a pool starts during which a deploy is assumed to be replacing the pools with older code."""

_DAY: Final = 86_400.0
"""For how many seconds a failed task is reported as an open failure, if it is still in the store.

After that time, the failure is reported as a problem of its schedule.
"""


def schedule_problems(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A problem for each schedule that an operator should know of."""
    yield from _unserved(snapshot, now)
    yield from _paused(snapshot, now)
    yield from _removed(snapshot, now)
    yield from _stuck(snapshot, now)
    yield from _failed(snapshot, now)


def _unserved(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """Yield a problem for each schedule that is overdue or has no worker.

    Schedules that were added at run time share one problem per task name.
    """
    pools, kind = living(snapshot.pools), Kind.SCHEDULE_UNSERVED
    is_known = bool(snapshot.pools) and not strangers(snapshot.workers, snapshot.pools)
    idle = (
        "its worker is running, but has not spawned its task",
        "restart the worker, and check which process holds the write lock",
    )
    undefined = (
        "no running worker defines this schedule",
        "start a worker that defines it, or delete it with `dura schedule PATH delete NAME`",
    )
    unknown = (
        "no running worker knows the task",
        "start a worker that knows the task, or remove the schedules",
    )
    for row in (row for row in snapshot.schedules if not row.added and row.paused_at is None):
        is_served = any(row.name in pool.schedules for pool in pools)
        cause, advice = idle if is_served else undefined
        if seconds_since(row.next_at, snapshot.taken_at) > OVERDUE_SECONDS:
            what = f"is overdue by {ago(row.next_at, now)}: {cause}"
            yield _problem(
                kind,
                row.name,
                what,
                since=row.next_at,
                severity=Severity.CRITICAL,
                advice=advice,
                subject=row.name,
            )
        elif is_known and not is_served:
            yield _problem(kind, row.name, f"will not run: {cause}", advice=advice, subject=row.name)
    for group in snapshot.added_schedules:
        task, is_served = group.task_name, any(group.task_name in pool.task_names for pool in pools)
        cause, advice = idle if is_served else unknown
        if group.overdue:
            what = (
                f"{'is overdue by' if group.overdue == 1 else 'are overdue by up to'} "
                f"{ago(group.next_at, now)}: {cause}"
            )
            count = bound(group.overdue, capped=group.overdue_capped)
            yield _problem(
                kind,
                task,
                what,
                count,
                since=group.next_at,
                severity=Severity.CRITICAL,
                advice=advice,
                subject=task,
            )
        elif is_known and group.next_at is not None and not is_served:
            yield _problem(kind, task, f"will not run: {cause}", "the added", advice=advice, subject=task)


def _paused(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """Yield a notice for each paused schedule. Schedules added at run time share one notice per task name."""
    notice = partial(_problem, Kind.SCHEDULE_PAUSED, severity=Severity.NOTICE, actions=("resume",))
    for row in (row for row in snapshot.schedules if not row.added and row.paused_at is not None):
        what = f"has been paused for {ago(row.paused_at, now)}"
        yield notice(
            row.name,
            what,
            since=row.paused_at,
            advice="unpause it with `dura schedule PATH resume NAME`",
            subject=row.name,
        )
    for group in (each for each in snapshot.added_schedules if each.paused):
        count = bound(group.paused, capped=group.paused_capped)
        what = "is paused" if group.paused == 1 else "are paused"
        yield notice(
            group.task_name, what, count, advice="unpause each with `dura schedule PATH resume NAME`"
        )


def _removed(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """Yield a problem for each schedule that a deploy or an operator removed, but that a live pool still defines."""
    pools = living(snapshot.pools)
    for name in snapshot.removed_schedules:
        if (pool := next((each for each in pools if name in each.schedules), None)) is None:
            continue
        is_deploy = any(
            name not in each.schedules and seconds_since(each.started_at, now) < _DEPLOY_SECONDS
            for each in pools
        )
        yield _problem(
            Kind.SCHEDULE_UNSERVED,
            name,
            f"will not run: it was removed, but worker {pool.host}:{pool.pid} still defines it",
            severity=Severity.NOTICE if is_deploy else Severity.WARNING,
            view="audit",
            advice="to restore the schedule, restart that worker with the same code; "
            "to confirm the removal, restart it with code that does not define the schedule",
        )


def _stuck(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """Yield a problem for each schedule that holds or skips its due times because its task takes unusually long.

    Schedules that were added at run time share one problem per task name.
    """
    advice = "run `dura why` to see what is delaying the task, and cancel the task only if it is stuck"
    warning = partial(_problem, Kind.SCHEDULE_STUCK, advice=advice, actions=("cancel",))
    for row in (row for row in snapshot.schedules if row.stuck and not row.added):
        if row.held_since is not None:
            what = f"has been held back for {ago(row.held_since, now)}: its earlier tasks take too long"
            problem = warning(
                row.name,
                what,
                since=row.held_since,
                advice=f"{advice}; to drop the delayed runs, pause and unpause the schedule",
            )
            if row.held_for is None:
                yield replace(problem, actions=())
            else:
                yield replace(problem, view="tasks", filter="", task_id=row.held_for.task_id)
        elif (task := row.skipped_for) is not None:
            skipped = plural(row.skipped_in_a_row, "due time")
            what = (
                f"has skipped {skipped} in a row: its previous task is still {state_word(task.state or '')}"
            )
            yield warning(row.name, what, view="tasks", filter="", task_id=task.task_id)
    for group in (each for each in snapshot.added_schedules if each.stuck):
        count = bound(group.stuck, capped=group.stuck_capped)
        what = (
            "keeps being delayed or skipped: its previous task has"
            if count == "1"
            else "keep being delayed or skipped: their previous tasks have"
        )
        yield warning(group.task_name, f"{what} not ended", count)


def _failed(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """Yield a problem for each schedule whose task failed, with no completion since.

    A failure from the last day is skipped if its task still exists, because `failure_problems` reports it.
    """
    found = [(row.name, "", [row.failed]) for row in snapshot.schedules if row.failed and not row.added]
    found += [(each.task_name, "a", [*each.failed]) for each in snapshot.added_schedules]
    for name, count, failed in found:
        tasks = [task for task in failed if not task.state or seconds_since(task.failed_at, now) > _DAY]
        if not tasks:
            continue
        what = f"failed {ago(tasks[0].failed_at, now)} ago, and none of its later tasks has completed"
        what += f"; this also applies to at least {len(tasks) - 1} more" if tasks[1:] else ""
        advice = "cleanup has removed the failed task; fix the cause, then run `dura schedule PATH run NAME`"
        problem = _problem(
            Kind.FAILED,
            name,
            what,
            count,
            since=tasks[0].failed_at,
            weight=160,
            tasks=len(tasks),
            advice=advice,
        )
        if tasks[0].state:
            problem = replace(
                problem,
                view="tasks",
                filter=field_filter("id", tasks[0].task_id),
                task_id=tasks[0].task_id,
                advice="requeue its task, or acknowledge the failure",
                actions=("requeue", "acknowledge"),
            )
        yield replace(problem, **undone_remedy(1, 1)._asdict()) if tasks[0].undone else problem


def _problem(kind: Kind, name: str, what: str, count: str = "", **fields: Any) -> Problem:
    """Return a problem that says `what` about the schedule `name`.

    With a `count`, the problem is about that many added schedules, and `name` is the name of their task. The
    problem is a warning that opens the list of schedules, unless `fields` say otherwise.
    """
    label = f"{count} {'schedule' if count in ('1', 'a') else 'schedules'}" if count else f"schedule {name}"
    sentence = printable(f"of {name} {what}" if count else what)
    reason, _, detail = sentence.partition(": ")
    problem = Problem(
        kind=kind,
        severity=Severity.WARNING,
        weight=500,
        key=f"{kind} {'schedules of' if count else 'schedule'} {name}",
        label=printable(label),
        sentence=sentence,
        reason=reason,
        detail=detail,
        view="schedules",
        filter=text_filter(name),
    )
    return replace(problem, **fields)
