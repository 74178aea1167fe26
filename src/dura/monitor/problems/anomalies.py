"""Reports symptoms: task names that are failing, stuck, falling behind, overdue or slower than usual.

A symptom only shows that something is wrong. Where possible, the problem also gives the cause, which comes
from the chain of tasks that a waiting task is blocked by.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from math import ceil
from typing import Any, Final

from dura.base.states import LIVE, State
from dura.base.text.display import number, plural, printable
from dura.db.read_transaction import LAST_ROWID, ReadTransaction
from dura.monitor.format.cells import plain
from dura.monitor.format.format_values import ago
from dura.monitor.lists.tasks.failures import main_error
from dura.monitor.problems.problem import (
    MORE_WORKERS,
    RAISE_QUEUE_LIMIT,
    Kind,
    Problem,
    Severity,
    bound,
    field_filter,
    seconds_since,
    text_filter,
)
from dura.parsing.durations import duration
from dura.records import Cause, CountRow, FailingTasks, Holdup, PoolRow, Reason, Snapshot, Symptom
from dura.records.monitor.pools import living
from dura.store.statistics.anomaly_rules import ENOUGH, Evidence, judge, judgements, recorded_until
from dura.store.statistics.backlog_queries import ends, presents
from dura.store.statistics.baseline import Usual
from dura.store.statistics.time_series import HOUR, MINUTE, Period, text_at
lazy from dura.monitor.task import explain

# --- reading ------------------------------------------------------------------------------------------------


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


# --- showing ------------------------------------------------------------------------------------------------


def only_failing(snapshot: Snapshot) -> list[FailingTasks]:
    """Return the failing tasks whose name has no completed task, or all failing tasks if nothing completed lately."""
    rates = snapshot.throughput
    has_completed = rates is not None and any(
        rates.completed[-ceil(_LATELY_SECONDS / rates.bucket_seconds) :]
    )
    proven = {row.name for row in snapshot.counts if has_completed and row.state == State.COMPLETED}
    return [each for each in snapshot.failing if each.name not in proven]


_LATELY_SECONDS: Final = 600.0

MANY_RETRIES: Final = 10
"""The number of tasks with one name that must be waiting for a retry before they are reported."""

_RECORDING_LAG_SECONDS: Final = 150.0
"""The age, in seconds, that the recorded statistics behind a symptom may have."""

_FOR_WORKERS: Final = (Cause.READY, Cause.WORKERS_BUSY, Cause.QUEUE_LIMIT)

_SLOWER_ADVICE: Final = (
    "open the task's history in `dura-tui` to see when it became slower, and check what changed then"
)

_OF_WAITING: Final = ("stuck", "growing", "overdue")

_WAS: Final = {
    "failing": "was failing",
    "stuck": "was stuck",
    "growing": "was falling behind",
    "overdue": "was stuck",
    "slower": "was slower",
}

_BEHIND: Final = {
    "worker": ("for a worker", MORE_WORKERS),
    "key": ("for a limit key", "raise the limit, or make the tasks that hold the key finish sooner"),
    "rate": ("for a rate limit", "raise the rate limit, or spawn fewer tasks"),
    "retry": ("to be retried", "fix the cause, then retry them at once with `dura wake`"),
    "message": ("to be read", "send fewer messages, or let the tasks read them sooner"),
    "": ("", ""),
}
"""For each thing that a backlog can wait for (`Symptom.behind`), the words for it and the advice."""


def with_symptoms(others: Sequence[Problem], snapshot: Snapshot, now: datetime) -> list[Problem]:
    """Return `others` plus a problem for each task name that has symptoms or failing tasks.

    A new problem replaces any notice in `others` that has the same key, such as one about the same backlog.
    """
    found: dict[str, Problem] = {}
    alarming = {each.kind.value for each in others if each.severity is not Severity.NOTICE}
    trouble = [each for each in snapshot.holdups if each.end.cause.value in alarming]
    for symptom in sorted(snapshot.symptoms, key=_rank):
        if symptom.name not in found and not _is_explained(symptom, trouble, snapshot):
            found[symptom.name] = _problem(symptom, snapshot, now)
    # If a name's permanent failures are already reported, demote or drop its symptom. Retrying tasks come and
    # go, while the warning about the permanent failures stays.
    for name in {
        name for each in snapshot.open_failures if not each.usual for name in each.names
    } & found.keys():
        if found[name].kind in (Kind.RETRYING, Kind.FAILED) and found[name].tasks < MANY_RETRIES:
            found[name] = replace(found[name], severity=Severity.NOTICE)
        told = sum(each.tasks for each in snapshot.open_failures if not each.usual and name in each.names)
        if found[name].kind is Kind.FAILED and found[name].tasks <= told:
            del found[name]
    # A task that asks whether to resume or undo already has a warning, so its failed attempts need none.
    for name in {name for each in snapshot.asking for name in each.names} & found.keys():
        if found[name].kind is Kind.RETRYING and all(each.name != name for each in snapshot.failing):
            del found[name]
    unproven = only_failing(snapshot)
    for failing in snapshot.failing:
        if failing.name not in found and (failing.tasks >= MANY_RETRIES or failing in unproven):
            symptom = Symptom(name=failing.name, kind="failing", tasks=failing.tasks)
            severity = Severity.WARNING if failing.is_outage else Severity.NOTICE
            found[failing.name] = replace(_problem(symptom, snapshot, now), severity=severity)
    keys = {each.key for each in found.values()}
    kept = [each for each in others if each.severity is not Severity.NOTICE or each.key not in keys]
    # Several names may wait in one queue, and each problem needs a key of its own.
    taken: set[str] = set()
    for name, problem in found.items():
        kept.append(replace(problem, key=f"{problem.key} {name}") if problem.key in taken else problem)
        taken.add(problem.key)
    return kept


def _rank(symptom: Symptom) -> tuple[bool, int, bool, str]:
    """Return the sort key by which a task name's most telling symptom comes first.

    A backlog that is still moving is better described by its growth than by its oldest task.
    """
    moves = symptom.kind == "stuck" and symptom.completed > 0
    return symptom.fading, [*_WORDS].index("growing" if moves else symptom.kind), moves, symptom.name


def _is_explained(symptom: Symptom, trouble: Sequence[Holdup], snapshot: Snapshot) -> bool:
    """Whether the symptom's tasks are blocked by something that is already reported as a problem of its own."""
    if symptom.kind == "overdue" and any(
        (each.chain[0].cause, each.end.name) == (Cause.MESSAGE, symptom.name) and each.tasks >= symptom.tasks
        for each in snapshot.holdups
    ):
        return True
    if symptom.kind not in _OF_WAITING or not trouble:
        return False
    if symptom.behind in ("worker", "key"):
        # Backlogs with the same root cause are merged into one holdup, which keeps only one of their chains,
        # so the task name cannot be looked up in the chain.
        return all(each in trouble for each in _explaining(symptom, snapshot))
    return any(reason.name == symptom.name for each in trouble for reason in each.chain)


def _problem(symptom: Symptom, snapshot: Snapshot, now: datetime) -> Problem:
    problem = _WORDS[symptom.kind](symptom, snapshot, now)
    if not symptom.fading:
        return problem
    # Leave out the figures of a fading symptom, because they are those of its last bad minute.
    return replace(problem, sentence=f"{_WAS[symptom.kind]}; it is getting better", reason="", detail="")


def _warning(symptom: Symptom, sentence: str, **facts: Any) -> Problem:
    """Return a warning about the symptom's task name. `facts` sets further fields of the `Problem`."""
    usual: dict[str, Any] = {
        "filter": field_filter("name", symptom.name),
        "since": symptom.since,
        "tasks": symptom.tasks or symptom.failed,
        "subject": symptom.name if "wake" in facts.get("actions", ()) else "",
    }
    return Problem(
        severity=Severity.WARNING, label=printable(symptom.name), sentence=sentence, **usual | facts
    )


def _failing(symptom: Symptom, snapshot: Snapshot, now: datetime) -> Problem:
    """Return the warning about a failing task name, such as `book is failing in 40 tasks: TimeoutError: ...`."""
    failing = next((each for each in snapshot.failing if each.name == symptom.name), None)
    facts: dict[str, Any] = {"kind": Kind.RETRYING, "weight": 580, "key": f"retrying {symptom.name}"}
    error = f": {main_error(failing.errors) or printable(failing.error)}" if failing and failing.error else ""
    if symptom.tasks and failing is not None:
        commonest = next((text for text, _ in failing.errors.commonest), failing.error)
        kind = printable(commonest.partition(": ")[0])
        facts["reason"] = f"retrying: {kind}" if kind else "retrying"
        facts["detail"] = error.removeprefix(": ").removeprefix(f"{kind}: ")
        facts |= {"since": failing.since, "count": failing.tasks, "capped": failing.capped}
        tasks = bound(failing.tasks, capped=failing.capped)
        lasted = f"for {'at least ' if failing.capped else ''}{ago(failing.since, now)}"
        words = "is failing" if tasks == "1" else f"is failing in {tasks} tasks"
        if not lasted.endswith(" 0s"):
            words = f"has been failing {lasted}" if tasks == "1" else f"{words}, the oldest {lasted}"
        advice, facts["actions"] = (
            f"fix the cause, then retry {'it' if tasks == '1' else 'them'} at once with `dura wake`",
            ("wake",),
        )
        if failing.is_outage:
            advice = (
                "pause their queue with `dura pause`, so that they do not run out of retries during the "
                f"outage; {advice}"
            )
        return _warning(symptom, words + error, view="sleeping", advice=advice, tasks=failing.tasks, **facts)
    facts |= {"view": "failures", "advice": "fix the cause of the failures"}
    if symptom.tasks:
        return _warning(symptom, "has failed repeatedly", **facts)
    if symptom.for_good:
        facts |= {"kind": Kind.FAILED, "weight": 320, "key": f"failing {symptom.name}"}
        facts["advice"] += "; the warning ends when tasks complete, or when you acknowledge the failures"
        error = error or _final_error(symptom, snapshot, now)
    failed = (
        f"had {plural(symptom.failed, 'failed task' if symptom.for_good else 'failed attempt')} in "
        f"{_span(symptom.seconds)}"
    )
    return _warning(
        symptom,
        f"{failed}, while {number(symptom.completed)} completed{error}",
        reason=failed.removeprefix("had "),
        detail=error.removeprefix(": "),
        **facts,
    )


def _final_error(symptom: Symptom, snapshot: Snapshot, now: datetime) -> str:
    """Return `: ` and the latest error of the symptom's failed tasks, or "" if the error cannot be identified."""
    groups = [
        each
        for each in (snapshot.failure_groups.groups if snapshot.failure_groups else ())
        if each.by == "error"
        and each.tasks
        and symptom.name in each.names
        and seconds_since(each.latest_at, now) <= (symptom.seconds or 0) + _RECORDING_LAG_SECONDS
    ]
    if not groups:
        return ""
    latest = min(groups, key=lambda each: seconds_since(each.latest_at, now))
    if len(latest.names) == 1 and latest.latest_error:
        return f": {printable(latest.latest_error)}"
    return f": {printable(latest.key)}" if len(groups) == 1 else ""


def _slower(symptom: Symptom, *_: object) -> Problem:
    """Return a warning such as `render has become slower: tasks run for about 40s, usually 9s`."""
    return _warning(
        symptom,
        f"has become slower: {_times(symptom)}",
        reason="has become slower",
        detail=_times(symptom),
        kind=Kind.SLOWER,
        weight=330,
        key=f"slower {symptom.name}",
        view="tasks",
        advice=(f"{MORE_WORKERS} if all are busy; otherwise " if symptom.behind else "") + _SLOWER_ADVICE,
    )


def _times(slower: Symptom) -> str:
    seconds, usual = duration(slower.seconds or 0), duration(slower.usual_seconds or 0)
    times = "take about {} including waiting and retries" if slower.behind else "run for about {}"
    which = "the slowest 10% of its " if slower.completed else ""
    return f"{which}tasks {times.format(seconds)}, usually {usual}"


def _overdue(symptom: Symptom, *_: object) -> Problem:
    """Return the warning about tasks that have waited far longer than tasks with their name usually take."""
    many = bound(symptom.tasks, capped=symptom.capped)
    tasks = "1 task" if many == "1" else f"{many} tasks are late, and the oldest"
    they_wait = "the task waits" if many == "1" else "the tasks wait"
    return _warning(
        symptom,
        f"is stuck: {tasks} has waited for {_span(symptom.seconds)}; "
        f"usually a task ends in {duration(symptom.usual_seconds or 0)}",
        reason=f"stuck: has waited for {_span(symptom.seconds)}",
        detail=f"usually ends in {duration(symptom.usual_seconds or 0)}",
        count=symptom.tasks,
        capped=symptom.capped,
        kind=Kind.STUCK,
        weight=530,
        key=f"overdue {symptom.name}",
        view="sleeping",
        advice=f"run `dura why` to see what {they_wait} for; if an event or a message was lost, "
        "use `dura emit` or `dura send`; if such waits are normal, let them continue, and allow for them "
        "with `Expect(finish_within=...)`, which works for an `@app.task` but not for a plain handler",
    )


def _backlog(symptom: Symptom, snapshot: Snapshot, now: datetime) -> Problem:
    """Return the warning about a backlog that is stuck or growing, with what its tasks wait for and why."""
    name, behind, holdups = symptom.name, symptom.behind, _explaining(symptom, snapshot)
    waits_for, advice = _BEHIND[behind]
    facts: dict[str, Any] = {"kind": Kind.BACKLOG, "weight": 400, "key": f"line {name}", "view": "sleeping"}
    if behind == "key":
        facts |= {"kind": Kind.KEY_BACKLOG, "weight": 560}
    elif behind == "retry":
        facts |= {"kind": Kind.RETRYING, "key": f"retrying {name}", "actions": ("wake",)}
    elif behind == "worker" and (queues := _queues(name, snapshot)):
        facts |= {"key": f"queue {queues[0]}", "view": "queues", "filter": text_filter(queues[0])}
    elif behind == "message":
        facts["view"] = "tasks"
    chain: Sequence[Reason] = holdups[0].chain if holdups else ()
    if chain and behind == "key":
        waits_for = (
            f"for {'limit key' if len(holdups) == 1 else 'limit keys such as'} {printable(chain[0].subject)}"
        )
        facts |= {"key": f"key {chain[0].subject}", "task_id": chain[-1].task_id}
        advice, facts["actions"] = explain.advice(chain[-1]) or advice, explain.actions(chain[-1])
    elif chain and chain[0].cause is Cause.QUEUE_LIMIT:
        waits_for, advice = (
            f"for a free slot in queue {printable(chain[0].queue)}",
            RAISE_QUEUE_LIMIT,
        )
    many = (
        plural(symptom.tasks, "message")
        if behind == "message"
        else bound(symptom.tasks, capped=symptom.capped)
    )
    if symptom.kind == "stuck":
        how, trend = "is stuck", f", the oldest for {_span(symptom.seconds)}"
    else:
        how = "is falling behind"
        trend = f", up by {number(symptom.growth)} in {_span(symptom.seconds)}" if symptom.growth else ""
    waiting = f"{how}: {many} {'waits' if symptom.tasks == 1 else 'wait'}"
    facts |= {"reason": waiting.removeprefix("is "), "detail": f"{waits_for}{trend}"}
    sentence = f"{waiting} {waits_for}{trend}"
    slower = (
        each
        for each in snapshot.symptoms
        if (each.name, each.kind, each.behind) == (name, "slower", "") and not each.fading
    )
    if (cause := next(slower, None)) is not None:
        sentence, advice = f"{sentence}; {_times(cause)}", _SLOWER_ADVICE
        facts["actions"] = ()
    elif not explain.is_plain(chain[1:]) or (chain[1:] and symptom.kind == "stuck"):
        sentence += f"; {plain(explain.named_sentence(chain[1:], now))}"
    return _warning(symptom, sentence, advice=advice, **facts)


_WORDS: Final[dict[str, Callable[[Symptom, Snapshot, datetime], Problem]]] = {
    "failing": _failing, "stuck": _backlog, "growing": _backlog, "overdue": _overdue, "slower": _slower,
}  # fmt: skip
"""The function that words each kind of symptom. A task name is reported only for the first kind that it has."""


def _explaining(symptom: Symptom, snapshot: Snapshot) -> list[Holdup]:
    """Return the holdups that the symptom's tasks are waiting in, largest first."""
    if symptom.behind == "key":
        found = [
            each
            for each in snapshot.holdups
            if (each.chain[0].cause, each.chain[0].name) == (Cause.KEY, symptom.name)
        ]
    else:
        queues = _queues(symptom.name, snapshot) if symptom.behind == "worker" else []
        found = [
            each
            for each in snapshot.holdups
            if each.chain[0].cause in _FOR_WORKERS and each.chain[0].queue in queues
        ]
    return sorted(found, key=lambda each: -each.tasks - each.waiting)


def _queues(name: str, snapshot: Snapshot) -> list[str]:
    """Return the queues that hold unfinished tasks with this name, fullest first."""
    rows = sorted(
        (row for row in snapshot.counts if row.name == name and row.state in LIVE), key=lambda row: -row.count
    )
    return [row.queue for row in rows]


def _span(seconds: float | None) -> str:
    seconds = seconds or 0.0
    return duration(seconds - seconds % 60 if seconds >= 60 else seconds).removesuffix(" 00s")
