"""What is wrong with a store, in words, the worst first. Each problem says which view shows more, and with which filter.

Nothing is guessed: a count that may be too low says "at least", and what cannot be known from a store is left out.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from dura.display import number, plural, printable, short_id, size
from dura.durations import duration
from dura.filters import to_line
from dura.presentation.cells import Cell, cell
from dura.presentation.steps import tasks_waiting
from dura.presentation.summary import settled
from dura.presentation.takeovers import takeovers
from dura.presentation.text import ago, rate, worker_process
from dura.records import Condition, FailureGroup, PausedQueue, QueueRow, Snapshot, Want, WorkerRow

QUESTIONS: Final = 50
"""How many open questions are read."""


def with_verdict(want: Want) -> Want:
    """Add what has to be read to judge a store."""
    return replace(
        want,
        queues=True,
        schedules=True,
        workers=True,
        failure_groups="error",
        questions=QUESTIONS,
        throughput=True,
        leases=max(want.leases, _LEASES),
        deferred=True,
        retrying=True,
    )


_RECENT_SECONDS: Final = 900.0
"""How long after the last failure a burst still counts as going on."""

_GOES_ON_SECONDS: Final = 60.0
"""How long after the last failure a burst may still be going on, and how long there is a line for a worker that has died."""

_DAY_SECONDS: Final = 86_400.0
"""How long there is a line for tasks that failed and were not tried again."""

_MOST_RETRIES: Final = 10
"""How many attempts may fail in a burst, and be tried again, or tasks wait to retry a step, before there is a line for them."""

_LONG_WAIT_SECONDS: Final = 30.0
"""How long a run may wait for a worker before its queue is said to fall behind."""

_LATE_SECONDS: Final = 5.0
"""How long an expired lease may wait for the next claim, and any run for the first worker."""

_SOON_SECONDS: Final = 600.0
"""A question that expires within this time is urgent."""

_LARGE_LOG: Final = 256_000_000
"""Size of a write-ahead log, in bytes, from which on it is a problem, if it is also larger than the file: some reader keeps it from
shrinking."""

_LEASES: Final = 200
"""How many running runs are read."""

_MANY_CRASHES: Final = 3
"""After how many lost workers a task is suspected of killing them."""

_MOST_NAMES: Final = 2


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem that needs a person."""

    weight: int
    """The largest comes first."""
    key: str
    """Identifies the problem for as long as it lasts."""
    text: Cell
    view: str
    """The view that shows more: the name that `dura-tui --view` takes."""
    filter: str = ""
    """The filter to open it with."""


def problems(snapshot: Snapshot, now: datetime) -> list[Problem]:
    """What is wrong, the worst first; empty if all is well.

    Args:
        snapshot: What was read; parts of `with_verdict` that it does not hold are not judged.
        now: The engine's time.
    """
    if snapshot.moved is not None:
        # Nothing else can be helped here.
        return [
            Problem(1000, "moved", cell(printable(f"this store {snapshot.moved}"), "bold red"), "overview")
        ]
    found = [
        *_failures(snapshot, now),
        *_queues(snapshot, now),
        *_schedules(snapshot),
        *_deferred(snapshot),
        *_retries(snapshot),
        *_workers(snapshot, now),
        *_busy(snapshot, now),
        *_crashes(snapshot),
        *_leases(snapshot, now),
        *_questions(snapshot, now),
        *_file(snapshot),
    ]
    return sorted(found, key=lambda problem: -problem.weight)


def all_is_well(snapshot: Snapshot) -> Cell:
    """The line for a store without problems."""
    done = settled(snapshot.throughput) if snapshot.throughput is not None else ()
    if snapshot.retrying:
        return (("✓ all is well  ", "green"), *tasks_waiting(snapshot.retrying[0]), ("  ", ""), *done)
    return (("✓ all is well  ", "green"), *done)


def verdict(snapshot: Snapshot, now: datetime) -> list[Cell]:
    """A line for each problem, or one that says that all is well."""
    found = problems(snapshot, now)
    return [(("! ", "bold red"), *problem.text) for problem in found] or [all_is_well(snapshot)]


# --- failures ---------------------------------------------------------------------------------------------------------


def _failures(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
    """A line for each error that tasks fail with now, and one for all that failed earlier."""
    earlier: list[FailureGroup] = []
    for group in snapshot.failure_groups.groups if snapshot.failure_groups else ():
        past = (now - group.latest_at).total_seconds() if group.latest_at is not None else _DAY_SECONDS
        if past < _RECENT_SECONDS and (group.burst.tasks or group.burst.attempts >= _MOST_RETRIES):
            yield _failure(group, now)
        elif group.tasks and past < _DAY_SECONDS:
            earlier.append(group)
    if earlier:
        assert snapshot.failure_groups is not None
        yield _failed_earlier(earlier, now, capped=snapshot.failure_groups.tasks_capped)


def _failure(group: FailureGroup, now: datetime) -> Problem:
    """For example `import_catalog: 3,000 failed in 4m, all KeyError: 'unit_price_net'`."""
    burst, error = group.burst, printable(group.latest_error) or "no error was given"
    names = f"{_names(burst.names)}: "
    where = _error_filter(group)
    if group.key == "UndoFailed":
        text: Cell = ((names, "bold"), ("finished steps could not be undone, ", "bold red"), (error, ""))
        return Problem(900, group.key, text, "failures", where)
    if not burst.tasks:
        many = f"{_bound(burst.attempts, capped=burst.capped)} attempts failed{_when(group, now)}"
        text = ((names, "bold"), (f"{many} and are tried again, ", "yellow"), (_error(group), ""))
        return Problem(300, group.key, text, "failures", where)
    if burst.tasks == 1:
        text = ((names, "bold"), (f"1 failed {ago(group.latest_at, now)} ago, ", "red"), (error, ""))
        return Problem(350, group.key, text, "failures", where)
    many = f"{_bound(burst.tasks, capped=burst.capped)} failed{_when(group, now)}, "
    text = ((names, "bold"), (many, "red"), (_error(group), ""))
    return Problem(500 + min(burst.tasks, 300), group.key, text, "failures", where)


def _error(group: FailureGroup) -> str:
    """The errors of a burst's attempts."""
    error = printable(group.latest_error) or "no error was given"
    if group.burst.alike:
        return f"all {error}"
    kind = printable(group.key)
    return f"all {kind} ({error.removeprefix(f'{kind}: ')})"


def _error_filter(group: FailureGroup) -> str:
    # Attempts without a type are in a group whose name is not in the store.
    known = group.latest_error.startswith(group.key)
    return to_line((Condition(field="error", values=(group.key,)),)) if known else ""


def _failed_earlier(groups: Sequence[FailureGroup], now: datetime, *, capped: bool) -> Problem:
    """For example `12 tasks failed earlier, the last 5h ago: ValueError, TimeoutError`."""
    latest = max(group.latest_at for group in groups if group.latest_at is not None)
    kinds = _names([group.key for group in groups])
    many = plural(sum(group.tasks for group in groups), "task")
    text: Cell = (
        (f"at least {many}" if capped else many, "bold"),
        (f" failed earlier, the last {ago(latest, now)} ago, ", "yellow"),
        (kinds, ""),
    )
    return Problem(150, "earlier", text, "failures", _error_filter(groups[0]) if len(groups) == 1 else "")


# --- queues, workers and leases ---------------------------------------------------------------------------------------


def _queues(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
    paused = {queue.queue for queue in snapshot.paused}
    yield from (_paused(queue, snapshot, now) for queue in snapshot.paused)
    late = [
        (queue, queue.oldest_due)
        for queue in snapshot.queues
        if queue.ready and queue.queue not in paused and queue.oldest_due is not None
        if (now - queue.oldest_due).total_seconds() >= _LATE_SECONDS
    ]
    # The store does not know about idle workers, but an idle worker would claim a task at once.
    if late and all(worker.presence == "gone" for worker in snapshot.workers):
        ready = sum(queue.ready for queue, _ in late)
        waiting = _bound(ready, capped=any(queue.ready_capped for queue, _ in late))
        oldest = min(since for _, since in late)
        text: Cell = (
            ("no worker takes up tasks", "bold red"),
            (f": {waiting} waiting, the oldest {_waited(oldest, now)}", ""),
        )
        yield Problem(850, "no worker", text, "queues")
        return
    why_not = ", all workers are busy" if _all_busy(snapshot) else ", no worker takes them"
    stuck = _all_busy(snapshot) and all(
        run.held_since is not None and (now - run.held_since).total_seconds() >= _LONG_WAIT_SECONDS
        for worker in _alive(snapshot)
        for run in worker.holding
    )
    for queue, since in late:
        if (now - since).total_seconds() >= _LONG_WAIT_SECONDS:
            stands = stuck or not (queue.out_per_minute or queue.running)
            yield _behind(queue, since, now, why_not if stands and not _at_limit(queue) else None)


def _at_limit(queue: QueueRow) -> bool:
    return queue.concurrency is not None and queue.running >= queue.concurrency


def _paused(paused: PausedQueue, snapshot: Snapshot, now: datetime) -> Problem:
    """For example `imports is paused for 5m by ann: 12 waiting`."""
    waiting = next(
        (_waiting(queue) for queue in snapshot.queues if queue.queue == paused.queue and queue.ready), ""
    )
    since = f" for {ago(paused.at, now)}" if paused.at is not None else ""
    by = f" by {printable(paused.by)}" if paused.by else ""
    text: Cell = (
        (printable(paused.queue), "bold"),
        (f" is paused{since}{by}", "yellow"),
        (f": {waiting}" if waiting else "", ""),
    )
    return Problem(450, f"queue {paused.queue}", text, "queues", _text_filter(paused.queue))


def _schedules(snapshot: Snapshot) -> Iterable[Problem]:
    """A line for each schedule that is paused, or that no worker serves."""
    now = snapshot.taken_at
    for row in snapshot.schedules:
        if row.paused_at is not None:
            weight, what = 300, f"paused for {ago(row.paused_at, now)}"
        elif row.next_at is not None and (now - row.next_at).total_seconds() > _LONG_WAIT_SECONDS:
            weight, what = 500, f"overdue by {ago(row.next_at, now)}: no running worker has it"
        else:
            continue
        text: Cell = (("schedule ", ""), (printable(row.name), "bold"), (f" is {what}", "yellow"))
        yield Problem(weight, f"schedule {row.name}", text, "schedules", _text_filter(row.name))


def _behind(queue: QueueRow, oldest: datetime, now: datetime, why_not: str | None) -> Problem:
    """For example `mail is falling behind: 251 waiting, the oldest 2m 47s, +40/min`. `why_not`: why none of its tasks runs."""
    growth = queue.in_per_minute - queue.out_per_minute
    if why_not is not None:
        how, more, style, weight = "stands still", why_not, "bold red", 700
    elif growth > 0:
        how, more, style, weight = "is falling behind", f", +{rate(growth)}/min", "yellow", 400
    else:
        left = queue.drain_seconds
        more = f", done in about {duration(left)}" if left else ""
        how, style, weight = "is busy", "", 100
    if _at_limit(queue):
        how = f"is at its limit of {queue.concurrency}"
    text: Cell = (
        (printable(queue.queue), "bold"),
        (f" {how}", style),
        (f": {_waiting(queue)}, the oldest {_waited(oldest, now)}{more}", ""),
    )
    return Problem(weight, f"queue {queue.queue}", text, "queues", _text_filter(queue.queue))


def _waiting(queue: QueueRow) -> str:
    return f"{_bound(queue.ready, capped=queue.ready_capped)} waiting"


def _workers(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
    """A line for each process that is gone and still holds runs, or has just lost some."""
    gone: defaultdict[str, list[WorkerRow]] = defaultdict(list)
    for worker in snapshot.workers:
        if worker.presence == "gone" and worker.leases:
            gone[worker_process(worker.worker_id)].append(worker)
    others = any(worker.presence != "gone" for worker in snapshot.workers)
    for process, workers in gone.items():
        runs = sum(worker.leases for worker in workers)
        ends = [run.expires_at for worker in workers for run in worker.holding if run.expires_at is not None]
        left = (max(ends) - now).total_seconds() if ends else 0.0
        what = "its run" if runs == 1 else f"its {number(runs)} runs"
        if workers[0].leases_capped:
            what = f"at least {number(runs)} of its runs"
        then = f"{what} can be taken over" + (
            f" within {duration(float(int(left) + 1))}" if left > 0 else " now"
        )
        if not others:
            then = f"no other worker is known that could take over {what}"
        text: Cell = (
            ("worker ", ""),
            (printable(process), "bold"),
            (" has died", "yellow" if others else "bold red"),
            (f": {then}", ""),
        )
        yield Problem(600 if others else 800, f"worker {process}", text, "workers", _text_filter(process))
    for lost in takeovers(snapshot, now, _GOES_ON_SECONDS):
        if lost.gone and lost.process not in gone:
            text = (*lost.text, (f" {ago(lost.at, now)} ago", ""))
            yield Problem(460, f"worker {lost.process}", text, "workers", _text_filter(lost.process))


def _alive(snapshot: Snapshot) -> list[WorkerRow]:
    return [worker for worker in snapshot.workers if worker.presence != "gone"]


def _all_busy(snapshot: Snapshot) -> bool:
    """Whether every worker that is known to live has a run."""
    alive = _alive(snapshot)
    return bool(alive) and all(worker.leases for worker in alive)


def _busy(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
    """For example `all 4 workers are busy, 3 of them with sync_contact, for up to 12m (usually 90ms)`."""
    paused = {queue.queue for queue in snapshot.paused}
    waiting = any(
        queue.ready and queue.queue not in paused and not _at_limit(queue) for queue in snapshot.queues
    )
    workers = _alive(snapshot)
    runs = [run for worker in workers for run in worker.holding if run.held_since is not None]
    if not waiting or not runs or not _all_busy(snapshot):
        return
    longest = min(runs, key=lambda run: run.held_since or now)
    if (now - (longest.held_since or now)).total_seconds() < _LONG_WAIT_SECONDS:
        return
    alike = sum(any(run.name == longest.name for run in worker.holding) for worker in workers)
    usual = next((times.run_median for times in snapshot.times if times.name == longest.name), None)
    text: Cell = (
        (
            "the only worker is busy" if len(workers) == 1 else f"all {len(workers)} workers are busy",
            "bold red",
        ),
        (f", {alike} of them with " if 1 < len(workers) != alike else " with ", ""),
        (printable(longest.name), "bold"),
        (f", for {'up to ' if alike > 1 else ''}{ago(longest.held_since, now)}", ""),
        ("" if usual is None else f" (usually {duration(usual)})", ""),
    )
    yield Problem(720, "busy", text, "leases", _name_filter(longest.name))


def _crashes(snapshot: Snapshot) -> Iterable[Problem]:
    """Runs whose workers died or hung again and again. The others of a process die with the run that kills it."""
    most = max((lease.reclaims for lease in snapshot.leases), default=0)
    if most < _MANY_CRASHES:
        return
    suspects = [lease for lease in snapshot.leases if lease.reclaims == most]
    names = sorted({lease.name for lease in suspects})
    if len(suspects) == 1:
        [run] = suspects
        where = to_line((Condition(field="id", values=(run.task_id,)),))
        text: Cell = (
            (printable(run.name), "bold"),
            (f" {short_id(run.task_id)} has lost its worker {most} times", "bold red"),
            (": it may be what kills them", ""),
        )
    else:
        where = _name_filter(names[0]) if len(names) == 1 else ""
        text = (
            (_names(names), "bold"),
            (f": {number(len(suspects))} runs have lost their workers {most} times", "bold red"),
            (": one of them may be what kills them", ""),
        )
    yield Problem(760, "crashes", text, "leases", where)


def _deferred(snapshot: Snapshot) -> Iterable[Problem]:
    """For example `send_invoice: no worker can run 300 tasks, it has no parameter vat, which is stored`."""
    for tasks in snapshot.deferred:
        many = "1 task" if tasks.tasks == 1 else f"{number(tasks.tasks)} tasks"
        why = (tasks.unfit or "none knows this name").replace(f"{tasks.name} has", "it has", 1)
        text: Cell = (
            (printable(tasks.name), "bold"),
            (f": no worker can run {many}", "bold red"),
            (f", {printable(why)}", ""),
        )
        yield Problem(680, f"deferred {tasks.name}", text, "sleeping", _name_filter(tasks.name))


def _retries(snapshot: Snapshot) -> Iterable[Problem]:
    """A line for each step that many tasks wait to call again."""
    for each in snapshot.retrying:
        if each.tasks >= _MOST_RETRIES:
            key = f"waiting {each.name} {each.retry.step_name}"
            yield Problem(120, key, tasks_waiting(each), "sleeping", _name_filter(each.name))


def _leases(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
    lease = snapshot.leases[0] if snapshot.leases else None
    if lease is None or lease.expires_at is None:
        return
    if (now - lease.expires_at).total_seconds() >= _LATE_SECONDS:
        text: Cell = (
            (f"a lease expired {ago(lease.expires_at, now)} ago", "bold red"),
            (f", and no worker takes over {printable(lease.name)}", ""),
        )
        yield Problem(650, "lease", text, "leases")


# --- people and the file ----------------------------------------------------------------------------------------------


def _questions(snapshot: Snapshot, now: datetime) -> Iterable[Problem]:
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
        else f"{_bound(len(asked), capped=len(asked) == QUESTIONS)} questions wait"
    )
    text: Cell = ((many, "bold"), (f" for an answer{oldest}{when}", "yellow" if soon else ""))
    yield Problem(550 if soon else 200, "questions", text, "approvals")


def _file(snapshot: Snapshot) -> Iterable[Problem]:
    file = snapshot.file
    if file.wal_size > max(_LARGE_LOG, file.size):
        text = f"the write-ahead log has grown to {size(file.wal_size)}: some program reads without an end"
        yield Problem(250, "log", cell(text, "yellow"), "overview")


# --- words ------------------------------------------------------------------------------------------------------------


def _bound(count: int, *, capped: bool) -> str:
    return f"at least {number(count)}" if capped else number(count)


def _names(names: Sequence[str]) -> str:
    more = len(names) - _MOST_NAMES
    shown = ", ".join(map(printable, names[:_MOST_NAMES]))
    return f"{shown} and {more} more" if more > 0 else shown


def _when(group: FailureGroup, now: datetime) -> str:
    """How long a burst of failures has lasted, and when it ended unless it goes on."""
    since, latest = group.burst.since, group.latest_at
    if since is None or latest is None:
        return ""
    goes_on = (now - latest).total_seconds() < _GOES_ON_SECONDS
    lasted = ago(since, now if goes_on else latest)
    ended = "" if goes_on else f", the last {ago(latest, now)} ago"
    return f" in {'1s' if lasted == '0s' else lasted}{ended}"


def _waited(since: datetime, now: datetime) -> str:
    return duration(float(int(max((now - since).total_seconds(), 0.0))))


def _name_filter(name: str) -> str:
    return to_line((Condition(field="name", values=(name,)),))


def _text_filter(text: str) -> str:
    return to_line((Condition(field="text", values=(text,)),), ())
