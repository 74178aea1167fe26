"""The ends of chains as problems."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final

from dura.presentation.cells import Cell
from dura.presentation.problems.problem import (
    Kind,
    Problem,
    Severity,
    bound,
    field_filter,
    seconds_since,
    text_filter,
)
from dura.presentation.task import pacing, why
from dura.presentation.text import ago, countdown, worker_process
from dura.records import Cause, Holdup, PoolRow, Snapshot, StackFrame
from dura.records.pools import living
from dura.records.reasons import LATE_SECONDS, LONG_WAIT_SECONDS
from dura.records.rows import strangers
from dura.text.display import number, plural, printable
from dura.text.durations import duration

_LONG_LINE_SECONDS: Final = 300.0
"""How long a task may wait for a key before the line is mentioned."""

_MOST_LINES: Final = 3
"""How many such lines are mentioned."""

_WEIGHTS: Final = {
    Cause.DEADLOCK: 880, Cause.NO_POOL: 850, Cause.BLOCKED_LOOP: 820, Cause.HUNG: 800, Cause.CRASHES: 760, Cause.NOT_TAKEN: 700,
    Cause.CANNOT_RUN: 680, Cause.LEASE_EXPIRED: 650, Cause.WORKER_DIED: 600, Cause.PAUSED: 450,
}  # fmt: skip

_Words = tuple[Severity, Cell, str, str]
"""With the view that shows more, and its filter."""


def holdup_problems(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A problem for each holdup that an operator should know of. A line is only a notice; whether it is too long is a symptom."""
    lines = 0
    for holdup in sorted(snapshot.holdups, key=lambda each: -each.tasks - each.waiting):
        if holdup.end.cause is Cause.SERVING_FAILED:
            continue  # It is part of the line about the pool.
        if holdup.end.cause in _WEIGHTS:
            yield _trouble(holdup, snapshot, now)
        elif holdup.chain[0].cause is Cause.KEY:
            if lines < _MOST_LINES and seconds_since(holdup.waiting_since, now) >= _LONG_LINE_SECONDS:
                lines += 1
                yield _line(holdup, now)
        elif holdup.chain[0].cause is Cause.RATE:
            yield _too_late(holdup)
        elif holdup.chain[0].cause is not Cause.RETRY:
            yield from _backlog(holdup, snapshot, now)


def _trouble(holdup: Holdup, snapshot: Snapshot, now: datetime) -> Problem:
    end = holdup.end
    of_queue = end.cause in (Cause.NO_POOL, Cause.NOT_TAKEN, Cause.PAUSED, Cause.CANNOT_RUN)
    severity, text, view, line = (_of_waiting if of_queue else _of_running)(holdup, snapshot, now)
    # These have long lines, whose ends may be cut off.
    says_it_first = end.cause in (Cause.HUNG, Cause.BLOCKED_LOOP)
    about = {Cause.HUNG: end.name, Cause.CANNOT_RUN: end.name}.get(
        end.cause, end.queue if of_queue else end.subject
    )
    return Problem(
        kind=Kind(end.cause.value),
        severity=severity,
        weight=_WEIGHTS[end.cause],
        key=f"{end.cause} {about} {end.step.step_name if end.cause is Cause.HUNG and end.step else ''}".rstrip(),
        text=text if says_it_first else (*text, _holds_up(holdup, ";")),
        view=view,
        filter=line,
        task_id=None if of_queue or end.cause is Cause.WORKER_DIED else end.task_id,
        tasks=holdup.tasks + holdup.waiting,
        advice=why.advice(end),
        actions=("resume",) if end.cause is Cause.PAUSED else why.actions(end),
        subject="" if end.cause is Cause.NO_POOL and not end.count else end.queue,
    )


def _holds_up(holdup: Holdup, after: str) -> tuple[str, str]:
    return (
        f"{after} holding up {bound(holdup.waiting, capped=holdup.capped)}" if holdup.waiting else "",
        "bold",
    )


def _of_running(holdup: Holdup, snapshot: Snapshot, now: datetime) -> _Words:
    end, tasks = holdup.end, holdup.tasks
    name, lasted, process = (printable(end.name), "bold"), ago(end.since, now), worker_process(end.subject)
    where = ((" in ", ""), *why.where(end.stack)) if end.stack else ()
    by_name = field_filter("name", end.name)
    if end.cause is Cause.HUNG:
        step = f"{printable(end.step.step_name)}, " if end.step and end.step.step_name else ""
        verb = " hangs" if tasks == 1 else f": {number(tasks)} hang"
        text = (
            name,
            (verb, "bold red"),
            _holds_up(holdup, ","),
            (f": {step}{lasted}", ""),
            *where,
            (why.usually(end), ""),
        )
        return Severity.CRITICAL if holdup.waiting else Severity.WARNING, text, "leases", by_name
    if end.cause is Cause.BLOCKED_LOOP and end.note:
        return (
            Severity.CRITICAL,
            blocked_loop(process, end.since, end.stack, now),
            "workers",
            text_filter(process),
        )
    if end.cause is Cause.BLOCKED_LOOP:
        text = (
            name,
            (" blocks the event loop", "bold red"),
            _holds_up(holdup, ","),
            (f": {lasted}", ""),
            *where,
        )
        return Severity.CRITICAL, text, "leases", by_name
    if end.cause is Cause.DEADLOCK:
        circle = holdup.chain[-1 - (end.count or 1) :]
        keys = [each.subject for each in circle if each.cause is Cause.KEY]
        on = f" on key {printable(', '.join(dict.fromkeys(keys)))}" if keys else ""
        names = printable(" → ".join(each.name for each in circle))
        text = (("deadlock", "bold red"), (f" of {plural(end.count or 1, 'task')}{on}: {names}", ""))
        return Severity.CRITICAL, text, "tasks", field_filter("id", end.task_id)
    if end.cause is Cause.CRASHES:
        others = f", as {'has' if tasks == 2 else 'have'} {plural(tasks - 1, 'other')}" if tasks > 1 else ""
        lost = (f" has lost its worker {end.count} times{others}", "bold red")
        text = (*why.who(end), lost, (f": {'one of them' if others else 'it'} may be what kills them", ""))
        return Severity.CRITICAL, text, "leases", ""
    if end.cause is Cause.LEASE_EXPIRED:
        more = f" and {plural(tasks - 1, 'other')}" if tasks > 1 else ""
        text = (
            (f"a lease expired {lasted} ago", "bold red"),
            (f", and no worker takes over {name[0]}{more}", ""),
        )
        return Severity.CRITICAL, text, "leases", ""
    runs = "its run" if tasks == 1 else f"its {number(tasks)} runs"
    others_live = bool(strangers(snapshot.workers, snapshot.pools)) or any(
        pool.serves(end.queue) for pool in living(snapshot.pools)
    )
    when = f"within {countdown(end.until, now)}" if end.until and end.until > now else "now"
    then = (
        f"{runs} can be taken over {when}"
        if others_live
        else f"no other worker is known that could take over {runs}"
    )
    text = (
        ("worker ", ""),
        (printable(process), "bold"),
        (" has died", "yellow" if others_live else "bold red"),
    )
    severity = Severity.WARNING if others_live else Severity.CRITICAL
    return severity, (*text, (f": {then}", "")), "workers", text_filter(process)


def _of_waiting(holdup: Holdup, snapshot: Snapshot, now: datetime) -> _Words:
    end = holdup.end
    # Without a pool, the holdup also has the tasks that sleep, and may have those of several queues.
    rows = [
        each
        for each in snapshot.queues
        if each.queue == end.queue
        or (end.cause is Cause.NO_POOL and not end.count and each.paused_at is None)
    ]
    due = min(holdup.tasks, sum(each.ready for each in rows))
    is_capped = any(each.ready_capped for each in rows)
    tasks = bound(due, capped=is_capped)
    queue, of_queue = (printable(end.queue), "bold"), text_filter(end.queue)
    is_late = seconds_since(end.since, now) >= LATE_SECONDS
    oldest = f"{tasks} waiting, the oldest {ago(end.since, now)}"
    if end.cause is Cause.PAUSED:
        by = f" by {printable(end.subject)}" if end.subject else ""
        text: Cell = (
            queue,
            (f" is paused for {ago(end.since, now)}{by}", "yellow"),
            (f": {tasks} waiting", ""),
        )
        return Severity.WARNING, text, "queues", of_queue
    if end.cause is Cause.NOT_TAKEN:
        text = (queue, (" stands still", "bold red"), (f": {oldest}, {why.not_taken(end)}", ""))
        return Severity.CRITICAL, text, "queues", of_queue
    if end.cause is Cause.CANNOT_RUN:
        cannot = (f": no worker can run {plural(holdup.tasks, 'task')}", "bold red")
        text = ((printable(end.name), "bold"), cannot, (f", {why.cannot_run(end)}", ""))
        severity = Severity.CRITICAL if end.count or end.note else Severity.WARNING
        return severity, text, "tasks", field_filter("id", *holdup.task_ids) or field_filter("name", end.name)
    last = next((pool for pool in snapshot.pools if pool.pool_id == end.subject), None)
    nobody = "no worker is running" if snapshot.pools else "no worker takes up tasks"
    head: Cell = (("no worker serves ", "bold red"), queue) if end.count else ((nobody, "bold red"),)
    need = oldest if is_late else f"{plural(holdup.tasks, 'task')} will need one"
    if is_late and due < holdup.tasks and not is_capped:
        need += f", and {number(holdup.tasks - due)} not due yet"
    # A pool that was stopped is usually started again before anything is due.
    unexpected = last is None or last.presence == "gone"
    severity = Severity.CRITICAL if is_late else Severity.WARNING if unexpected else Severity.NOTICE
    return severity, (*head, (f": {need}{fate(last, now)}", "")), "queues", of_queue if end.count else ""


def blocked_loop(process: str, since: datetime | None, stack: Sequence[StackFrame], now: datetime) -> Cell:
    """For a loop that no running task blocks, since the task was cancelled or released meanwhile."""
    where = ((" in ", ""), *why.where(stack)) if stack else ()
    return (
        (f"the event loop of {printable(process)} is blocked", "bold red"),
        (f": {ago(since, now)}", ""),
        *where,
    )


def fate(pool: PoolRow | None, now: datetime) -> str:
    """For example `; web1:90 has died`."""
    if pool is None:
        return ""
    how = "has died" if pool.presence == "gone" else f"stopped {ago(pool.stopped_at, now)} ago"
    return printable(f"; {pool.host}:{pool.pid} {how}")


def _line(holdup: Holdup, now: datetime) -> Problem:
    """For example `40 wait for key deploy:prod, the oldest 2h: deploy 7f3a has waited for 2h for an answer to “Go on?”`."""
    first, end = holdup.chain[0], holdup.end
    count = holdup.tasks + holdup.waiting
    return Problem(
        kind=Kind.KEY_BACKLOG,
        severity=Severity.NOTICE,
        weight=560,
        key=f"key {first.subject}",
        text=(
            (
                f"{bound(count, capped=holdup.capped)} {'waits' if count == 1 else 'wait'} for key ",
                "",
            ),
            (printable(first.subject), "bold"),
            (f", the oldest {ago(holdup.waiting_since, now)}: ", ""),
            *why.sentence(holdup.chain[1:] or holdup.chain, now),
        ),
        view="sleeping",
        filter=field_filter("name", first.name),
        task_id=end.task_id,
        tasks=count,
        advice=why.advice(end),
        actions=why.actions(end),
    )


def _too_late(holdup: Holdup) -> Problem:
    """For example `12 will miss their deadline, waiting for rate limit crm:acme (100 per 1m)`."""
    end = holdup.end
    assert end.rate is not None
    many = f"{bound(holdup.tasks, capped=holdup.capped)} will miss {'its' if holdup.tasks == 1 else 'their'} deadline"
    return Problem(
        kind=Kind.RATE_DEADLINE,
        severity=Severity.WARNING,
        weight=540,
        key=f"rate {end.subject}",
        text=((many, "yellow"), (", waiting for rate limit ", ""), *pacing.rate_limit(end.rate)),
        view="sleeping",
        filter=field_filter("name", end.name),
        task_id=end.task_id,
        tasks=holdup.tasks,
        advice=why.advice(end),
    )


def _backlog(holdup: Holdup, snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """For example `mail is busy: 251 waiting, the oldest 2m 47s, done in about 3m`."""
    first = holdup.chain[0]
    queue = next((each for each in snapshot.queues if each.queue == first.queue), None)
    if queue is None or seconds_since(queue.oldest_due, now) < LONG_WAIT_SECONDS:
        return
    is_slow = len(holdup.chain) > 1 and seconds_since(holdup.end.since, now) >= LONG_WAIT_SECONDS
    how, more = "is busy", f", done in about {duration(left)}" if (left := queue.drain_seconds) else ""
    if first.cause is Cause.QUEUE_LIMIT:
        how = f"is at its limit of {queue.concurrency}"
    waiting = (
        f"{bound(queue.ready, capped=queue.ready_capped)} waiting, the oldest {ago(queue.oldest_due, now)}"
    )
    yield Problem(
        kind=Kind.BACKLOG,
        severity=Severity.NOTICE,
        weight=100,
        key=f"queue {queue.queue}",
        text=(
            (printable(queue.queue), "bold"),
            (f" {how}", ""),
            (f": {waiting}{more}", ""),
            *((("; ", ""), *why.sentence(holdup.chain[1:], now)) if is_slow else ()),
        ),
        view="queues",
        filter=text_filter(queue.queue),
        tasks=queue.ready,
        advice="raise the limit of the queue" if first.cause is Cause.QUEUE_LIMIT else "start more workers",
    )
