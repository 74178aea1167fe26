"""What is wrong with a store, in words, the worst first. Each problem says which view shows more, and what helps.

Problems of live tasks are the ends of their chains (`holdups`). This module adds those of failed tasks, schedules and the file.
Nothing is guessed: a count that may be too low says "at least", and the verdict says what a store cannot tell.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from dura.display import printable, size
from dura.durations import duration
from dura.presentation.cells import FAINT, Cell, cell
from dura.presentation.holdups import MOST_RETRIES, blocked_loop, fate, holdup_problems
from dura.presentation.problem import Kind, Problem, Severity, bound, field_filter, seconds_since, text_filter
from dura.presentation.steps import tasks_waiting
from dura.presentation.summary import settled
from dura.presentation.takeovers import takeovers
from dura.presentation.text import ago, worker_process
from dura.records import Cause, OpenFailures, Snapshot, Want
from dura.records.pools import BLOCKED_SECONDS, living
from dura.records.queues import OVERDUE_SECONDS
from dura.records.rows import strangers

QUESTIONS: Final = 50
"""How many open questions are read."""

_RECENT_SECONDS: Final = 900.0
"""How long after the last failure a burst has a line of its own."""

_GOES_ON_SECONDS: Final = 60.0
"""How long after the last failure a burst may still be going on, and how long a takeover is mentioned."""

_SOON_SECONDS: Final = 600.0
"""A question that expires within this time is urgent."""

_LARGE_LOG: Final = 256_000_000
"""Size of a write-ahead log, in bytes, from which on it is a problem, if it is also larger than the file: some reader keeps it from
shrinking."""

_MOST_NAMES: Final = 2

_SIGNS: Final = {
    Severity.CRITICAL: ("! ", "bold red"),
    Severity.WARNING: ("! ", "yellow"),
    Severity.NOTICE: ("· ", FAINT),
}

_REQUEUE: Final = "requeue them, or acknowledge the failures"


def with_verdict(want: Want) -> Want:
    """Add what has to be read to judge a store."""
    return replace(
        want,
        holdups=True,
        open_failures=True,
        schedules=True,
        failure_groups="error",
        questions=QUESTIONS,
        throughput=True,
        retrying=True,
    )


def problems(snapshot: Snapshot, now: datetime) -> list[Problem]:
    """What an operator should know, the worst first. All is well if there are only notices.

    Args:
        snapshot: What was read; parts of `with_verdict` that it does not hold are not judged.
        now: The engine's time.
    """
    if snapshot.moved is not None:
        # Nothing else can be helped here.
        text = cell(printable(f"this store {snapshot.moved}"), "bold red")
        return [
            Problem(
                kind=Kind.MOVED,
                severity=Severity.CRITICAL,
                weight=1000,
                key="moved",
                text=text,
                view="overview",
            )
        ]
    found = [
        *holdup_problems(snapshot, now),
        *_failures(snapshot, now),
        *_pauses(snapshot, now),
        *_schedules(snapshot, now),
        *_added_schedules(snapshot, now),
        *_pools(snapshot, now),
        *_retries(snapshot),
        *_questions(snapshot, now),
        *_store(snapshot),
    ]
    order = list(Severity)
    return sorted(
        found, key=lambda problem: (-order.index(problem.severity), -problem.weight, -problem.tasks)
    )


def alarms(found: Sequence[Problem]) -> list[Problem]:
    """Those problems that keep all from being well."""
    return [problem for problem in found if problem.severity is not Severity.NOTICE]


def all_is_well(snapshot: Snapshot) -> Cell:
    """The line for a store without alarms."""
    done = settled(snapshot.throughput) if snapshot.throughput is not None else ()
    is_partial = any(part in snapshot.truncated for part in ("holdups", "open_failures"))
    well = ("✓ all is well as far as was read  " if is_partial else "✓ all is well  ", "green")
    if snapshot.retrying:
        return (well, *tasks_waiting(snapshot.retrying[0]), ("  ", ""), *done)
    return (well, *done, ("  no worker is running" if _has_no_worker(snapshot) else "", "yellow"))


def signed(problem: Problem) -> Cell:
    """The text of a problem, after the sign of its severity."""
    return (_SIGNS[problem.severity], *problem.text)


def verdict(snapshot: Snapshot, now: datetime) -> list[Cell]:
    """Lines for each problem and what helps, after one that says that all is well if it is."""
    found = problems(snapshot, now)
    lines = [] if alarms(found) else [all_is_well(snapshot)]
    for problem in found:
        lines.append(signed(problem))
        if problem.advice and problem.severity is not Severity.NOTICE:
            lines.append(cell(f"  → {problem.advice}", FAINT))
    return lines


# --- failures ---------------------------------------------------------------------------------------------------------


def _failures(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A line for each error that tasks fail with now, and one for all that failed earlier."""
    earlier, seen = [], set()
    for each in snapshot.open_failures:
        is_recent = seconds_since(each.latest_at, now) < _RECENT_SECONDS
        if each.error_type not in seen and (is_recent or each.error_type == "UndoFailed"):
            yield _failure(each, snapshot, now)
        else:
            earlier.append(each)
        seen.add(each.error_type)
    if earlier:
        yield _failed_earlier(earlier, now)


def _failure(failures: OpenFailures, snapshot: Snapshot, now: datetime) -> Problem:
    """For example `import_catalog: 3,000 failed in 4m, all KeyError: 'unit_price_net'`."""
    error = printable(failures.latest_error) or "no error was given"
    # Of more than were read, the counters know the number.
    for group in snapshot.failure_groups.groups if failures.capped and snapshot.failure_groups else ():
        if group.key == failures.error_type and group.burst.tasks > failures.tasks:
            failures = replace(
                failures, tasks=group.burst.tasks, capped=group.burst.capped, first_at=group.burst.since
            )
    tasks, capped = failures.tasks, failures.capped
    kind, severity, weight = Kind.FAILED, Severity.WARNING, 350 if tasks == 1 else 500 + min(tasks, 300)
    if failures.error_type == "TaskFailed":
        weight = 340  # After the failures of the tasks that have caused it.
    if failures.error_type == "UndoFailed":
        kind, severity, weight = Kind.UNDO_FAILED, Severity.CRITICAL, 900
        text: Cell = (("finished steps could not be undone, ", "bold red"), (error, ""))
    elif tasks == 1:
        text = ((f"1 failed {ago(failures.latest_at, now)} ago, ", "red"), (error, ""))
    else:
        named = printable(failures.error_type)
        errors = f"all {error}" if failures.alike else f"all {named} ({error.removeprefix(f'{named}: ')})"
        text = ((f"{bound(tasks, capped=capped)} failed{_when(failures, now)}, ", "red"), (errors, ""))
    return Problem(
        kind=kind,
        severity=severity,
        weight=weight,
        key=failures.error_type,
        text=((f"{_names(failures.names)}: ", "bold"), *text),
        view="failures",
        filter=_error_filter(failures),
        tasks=tasks,
        advice="correct the cause, and requeue them to undo the rest"
        if kind is Kind.UNDO_FAILED
        else _REQUEUE,
    )


def _failed_earlier(groups: Sequence[OpenFailures], now: datetime) -> Problem:
    """For example `12 tasks failed earlier, the last 5h ago, ValueError, TimeoutError`."""
    latest = max((each.latest_at for each in groups if each.latest_at is not None), default=None)
    kinds, tasks = sorted({each.error_type for each in groups}), sum(each.tasks for each in groups)
    many = f"{bound(tasks, capped=groups[0].capped)} {'task' if tasks == 1 else 'tasks'}"
    return Problem(
        kind=Kind.FAILED,
        severity=Severity.WARNING,
        weight=150,
        key="earlier",
        text=(
            (many, "bold"),
            (f" failed earlier, the last {ago(latest, now)} ago, ", "yellow"),
            (_names(kinds), ""),
        ),
        view="failures",
        filter=_error_filter(groups[0]) if len(kinds) == 1 else "",
        tasks=tasks,
        advice=_REQUEUE,
    )


def _error_filter(failures: OpenFailures) -> str:
    # Attempts without a type are in a group whose name is not in the store.
    known = failures.latest_error.startswith(failures.error_type)
    return field_filter("error", failures.error_type) if known else ""


def _when(failures: OpenFailures, now: datetime) -> str:
    """How long a burst of failures has lasted, and when it ended unless it goes on."""
    since, latest = failures.first_at, failures.latest_at
    if since is None or latest is None:
        return ""
    goes_on = seconds_since(latest, now) < _GOES_ON_SECONDS
    lasted = ago(since, now if goes_on else latest)
    ended = "" if goes_on else f", the last {ago(latest, now)} ago"
    return f" in {'1s' if lasted == '0s' else lasted}{ended}"


def _names(names: Sequence[str]) -> str:
    more = len(names) - _MOST_NAMES
    shown = ", ".join(map(printable, names[:_MOST_NAMES]))
    return f"{shown} and {more} more" if more > 0 else shown


# --- what holds up no task yet ----------------------------------------------------------------------------------------


def _pauses(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A notice for each paused queue in which nothing waits."""
    holding = {each.end.queue for each in snapshot.holdups if each.end.cause is Cause.PAUSED}
    for paused in snapshot.paused:
        if paused.queue not in holding:
            since = f" for {ago(paused.at, now)}" if paused.at is not None else ""
            by = f" by {printable(paused.by)}" if paused.by else ""
            yield Problem(
                kind=Kind.PAUSED,
                severity=Severity.NOTICE,
                weight=450,
                key=f"paused {paused.queue}",
                text=((printable(paused.queue), "bold"), (f" is paused{since}{by}", "yellow")),
                view="queues",
                filter=text_filter(paused.queue),
                advice="resume the queue",
            )


def _schedules(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A line for each schedule of the code that is paused, or that no worker serves."""
    served = {name for pool in living(snapshot.pools) for name in pool.schedules}
    is_known = bool(snapshot.pools) and not strangers(snapshot.workers, snapshot.pools)
    for row in (row for row in snapshot.schedules if not row.added):
        kind, advice = Kind.SCHEDULE_UNSERVED, "start a worker of the application that has it"
        cause = "no running worker has it"
        if row.name in served:
            cause, advice = (
                "its worker does not spawn it",
                "restart the worker, and check who holds the write lock",
            )
        if row.paused_at is not None:
            kind, advice = Kind.SCHEDULE_PAUSED, "resume the schedule"
            severity, what = Severity.NOTICE, f"is paused for {ago(row.paused_at, now)}"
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
            text=(("schedule ", ""), (printable(row.name), "bold"), (f" {what}", "yellow")),
            view="schedules",
            filter=text_filter(row.name),
            advice=advice,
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
            yield Problem(
                kind=Kind.SCHEDULE_PAUSED if is_pause else Kind.SCHEDULE_UNSERVED,
                severity=severity,
                weight=500,
                key=f"{'paused' if is_pause else 'unserved'} schedules of {group.task_name}",
                text=(
                    (f"{count} {'schedule' if count == '1' else 'schedules'} of ", ""),
                    (printable(group.task_name), "bold"),
                    (f" {what}", "yellow"),
                ),
                view="schedules",
                filter=text_filter(group.task_name),
                advice="resume the schedules" if is_pause else advice,
            )


def _pools(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """That a loop is blocked or the last pool has died, unless a holdup says so; and which workers have just lost runs to others."""
    causes = {each.end.cause for each in snapshot.holdups}
    told = {
        worker_process(each.end.subject) for each in snapshot.holdups if each.end.cause is Cause.BLOCKED_LOOP
    }
    for pool in living(snapshot.pools):
        process, blocked = f"{pool.host}:{pool.pid}", pool.blocked
        if (
            blocked
            and seconds_since(blocked.since, snapshot.taken_at) >= BLOCKED_SECONDS
            and process not in told
        ):
            yield Problem(
                kind=Kind.BLOCKED_LOOP,
                severity=Severity.CRITICAL,
                weight=820,
                key=f"loop {process}",
                text=blocked_loop(process, blocked.since, blocked.stack, now),
                view="workers",
                filter=text_filter(process),
                advice="restart its worker",
            )
    is_told = causes & {Cause.NO_POOL, Cause.WORKER_DIED}
    if _has_no_worker(snapshot) and snapshot.pools[0].presence == "gone" and not is_told:
        yield Problem(
            kind=Kind.NO_POOL,
            severity=Severity.WARNING,
            weight=850,
            key="no pool",
            text=(("no worker is running", "bold red"), (fate(snapshot.pools[0], now), "")),
            view="workers",
            advice="start a worker",
        )
    for lost in takeovers(snapshot, now, _GOES_ON_SECONDS) if Cause.WORKER_DIED not in causes else ():
        if lost.gone:
            yield Problem(
                kind=Kind.WORKER_DIED,
                severity=Severity.NOTICE,
                weight=460,
                key=f"worker {lost.process}",
                text=(*lost.text, (f" {ago(lost.at, now)} ago", "")),
                view="workers",
                filter=text_filter(lost.process),
            )


def _has_no_worker(snapshot: Snapshot) -> bool:
    return (
        bool(snapshot.pools)
        and not living(snapshot.pools)
        and not strangers(snapshot.workers, snapshot.pools)
    )


def _retries(snapshot: Snapshot) -> Iterator[Problem]:
    """A notice for each step that has asked many tasks to wait."""
    for each in snapshot.retrying:
        if each.tasks >= MOST_RETRIES:
            yield Problem(
                kind=Kind.RETRYING,
                severity=Severity.WARNING if each.retry.failures else Severity.NOTICE,
                weight=120,
                key=f"waiting {each.name} {each.retry.step_name}",
                text=tasks_waiting(each),
                view="sleeping",
                filter=field_filter("name", each.name),
                tasks=each.tasks,
            )


def _questions(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    asked = snapshot.questions
    if not asked:
        return
    expires = min((each.timeout_at for each in asked if each.timeout_at is not None), default=None)
    since = min(
        (each.question.asked_at for each in asked if each.question and each.question.asked_at), default=None
    )
    soon = expires is not None and (expires - now).total_seconds() < _SOON_SECONDS
    oldest = f", {'' if len(asked) == 1 else 'the oldest '}for {ago(since, now)}" if since else ""
    left = max((expires - now).total_seconds(), 0.0) if expires else 0.0
    when = f"; {'it' if len(asked) == 1 else 'one'} expires in {duration(left)}" if expires else ""
    many = (
        "1 question waits"
        if len(asked) == 1
        else f"{bound(len(asked), capped=len(asked) == QUESTIONS)} questions wait"
    )
    yield Problem(
        kind=Kind.QUESTIONS,
        severity=Severity.NOTICE,
        weight=550 if soon else 200,
        key="questions",
        text=((many, "bold"), (f" for an answer{oldest}{when}", "yellow" if soon else "")),
        view="approvals",
        tasks=len(asked),
        advice="answer them",
    )


def _store(snapshot: Snapshot) -> Iterator[Problem]:
    file = snapshot.file
    if file.wal_size > max(_LARGE_LOG, file.size):
        yield Problem(
            kind=Kind.LARGE_LOG,
            severity=Severity.WARNING,
            weight=250,
            key="log",
            text=cell(
                f"the write-ahead log has grown to {size(file.wal_size)}: some program reads without an end",
                "yellow",
            ),
            view="overview",
            advice="end the program that keeps a transaction open",
        )
    if not snapshot.records_pools:
        yield Problem(
            kind=Kind.UNKNOWN,
            severity=Severity.NOTICE,
            weight=0,
            key="older",
            text=cell(
                "an older dura wrote this store: idle pools and steps in progress are not known", FAINT
            ),
            view="workers",
            advice="upgrade the workers, which upgrades the store",
        )
