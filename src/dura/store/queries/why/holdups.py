"""Explains why one task has not finished, and groups the store's delayed tasks by their root cause.

A "chain" is the sequence of reasons from a task to its root cause, and a "holdup" is a group of chains with
the same end. A "line" is the queue of tasks that wait for one key of a concurrency limit.

A store may have a million live tasks, so not all are read. Due tasks are counted by queue and name, and the
first task in a line represents the whole line. Other sleeping tasks are read only if `suspects` finds them,
or if a task that was read waits for them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from dura.base.clock import add_seconds
from dura.base.reserved import LIMIT_EVENT, RATE_EVENT
from dura.base.states import State
from dura.db.reading import ReadTransaction
from dura.db.statement import with_fragments
from dura.records import Cause, Holdup, Reason
from dura.store.queries.conversation import unread_by_topic
from dura.store.queries.pacing import RATE, rate_in, with_waiting_count
from dura.store.queries.recent import error_of
from dura.store.queries.rows import LAST_CHARACTER, grouped, moment_of
from dura.store.queries.runs import deferred_ids
from dura.store.queries.why import suspects
from dura.store.queries.why.chains import TROUBLE, Node, Wait, chain
from dura.store.queries.why.live_tasks import LiveTasks
from dura.store.queries.why.ready import Surroundings

_MAX_WAITS_PER_KEY: Final = 10_000
_MAX_IDS: Final = 20
_MAX_SLEEPERS: Final = 1_000
_MAX_RATE_WAITS: Final = 20_000
"""Maximum number of waits for rate limits that are read."""
_MAX_LATE_TASKS: Final = 1_000
_MAX_MESSAGES: Final = 20_000

_MANY_UNREAD: Final = 200
_UNREAD_SECONDS: Final = 600.0
"""Seconds for which `_MANY_UNREAD` messages may stay unread before their task is reported."""

_CHILDREN_OF_ONE: Final = 200
_CHILDREN_OF_EACH: Final = 4


_IN_LINE: Final = "FROM waits w CROSS JOIN tasks t ON t.task_id = w.task_id WHERE @of_event"
_FIRST_IN_LINE: Final = with_fragments(
    f"SELECT w.event_name, w.task_id {_IN_LINE} ORDER BY @wait_order LIMIT 1"
)


def why(tx: ReadTransaction, task_id: str, around: Surroundings) -> tuple[Reason, ...]:
    """Return the reasons why a task has not finished, from its own wait to the root cause.

    The result is empty if the task has ended.
    """
    live = LiveTasks(tx, around, _CHILDREN_OF_ONE)
    live.read([task_id])
    if task_id not in live.nodes:
        return ()
    *links, end = chain(live.nodes, task_id)
    if end.rate is not None:
        end = replace(end, rate=with_waiting_count(tx, end.rate))
    return (*links, _with_unread(tx, end))


def holdups(tx: ReadTransaction, around: Surroundings) -> tuple[Holdup, ...]:
    """Return the groups of tasks that are delayed for the same reason.

    There are groups for root causes that need an operator, for other backlogs and for long steps. There are
    also groups for tasks that wait to retry, that leave many messages unread, or that a rate limit delays
    beyond their deadline.
    """
    live = LiveTasks(tx, around, _CHILDREN_OF_EACH)
    due = dict(_add_due(live, around))
    lines, is_all = _read_suspects(tx, live)
    groups: dict[object, Holdup] = {}
    for name in live.nodes:
        reasons = chain(live.nodes, name)
        tasks = due.get(name) or lines.get(name) or int(not _is_counted_elsewhere(reasons))
        if (key := _group_of(reasons, is_line=name in due or name in lines)) is not None:
            # Mark the count as a lower bound if the line hit its limit, or if some of the tasks that may wait
            # for this queue or name were not read.
            capped = (
                tasks == _MAX_WAITS_PER_KEY
                if name in lines
                else name in due and reasons[-1].cause in TROUBLE and not is_all
            )
            holdup = _holdup(reasons, tasks, capped=capped)
            if name in lines and reasons[-1].cause not in TROUBLE:
                holdup = replace(holdup, growing=_has_grown(tx, reasons))
            groups[key] = _merged(groups[key], holdup) if key in groups else holdup
    sleepers = [*_retries(tx), *_too_late(tx), *_not_reading(tx, live), *_held_back(live, due)]
    tx.truncated |= live.is_partial or not set(Surroundings._fields).isdisjoint(tx.truncated_parts)
    return (*(_with_ids(tx, each) for each in groups.values() if each.tasks or each.waiting), *sleepers)


def _add_due(live: LiveTasks, around: Surroundings) -> Iterator[tuple[str, int]]:
    """Add to `live` one node per queue and task name for the tasks that are due, or that no worker can run.

    Yield each node's key and its number of tasks.
    """
    pending: Counter[tuple[str, str]] = Counter()
    waiting: Counter[tuple[str, str]] = Counter()
    for row in around.counts:
        if row.state in (State.PENDING, State.SLEEPING):
            waiting[row.queue, row.name] += row.count
            pending[row.queue, row.name] += row.count if row.state == State.PENDING else 0
    oldest = {queue.queue: queue.oldest_due for queue in around.queues}
    # Sleeping tasks that are due are counted only per queue, so they get an empty task name.
    pending.update({(queue.queue, ""): queue.ready - queue.pending for queue in around.queues})
    unfit: dict[str, Reason | None] = {}
    for (queue, name), count in pending.items():
        wait = live.ready.wait_of("", name, queue, oldest.get(queue))
        if wait.reason.cause is not Cause.PAUSED and (unserved := live.ready.unserved(queue, name)):
            wait, count = Wait(unserved), waiting[queue, name]
        if wait.reason.cause is Cause.CANNOT_RUN:
            # This node already counts all waiting tasks of the name, so add none for the deferred tasks.
            unfit[name] = None
        elif waiting[queue, name]:
            unfit.setdefault(name, live.ready.deferred(queue, name))
        if count > 0:
            live.nodes[f"{queue}\0{name}"] = Node([wait])
            yield f"{queue}\0{name}", count
    for name, reason in unfit.items():
        if reason is not None:
            live.nodes[f"\0\0{name}"] = Node([Wait(reason)])
            yield f"\0\0{name}", reason.count or 0


def _with_ids(tx: ReadTransaction, holdup: Holdup) -> Holdup:
    """Add the task ids to a small group of tasks whose stored data is incompatible with the workers' code.

    The name alone would not identify them, because other tasks with that name may be compatible.
    """
    if holdup.end.cause is not Cause.CANNOT_RUN or not holdup.end.note or holdup.tasks > _MAX_IDS:
        return holdup
    return replace(holdup, task_ids=deferred_ids(tx, holdup.end.name, _MAX_IDS))


def _read_suspects(tx: ReadTransaction, live: LiveTasks) -> tuple[dict[str, int], bool]:
    """Read into `live` the tasks that may be blocked and, if any needs an operator, the tasks that wait for it.

    Returns:
        The result of `_lines` for the keys that were read, and whether all waiting tasks were read.
    """
    events, has_all_keys = suspects.keys(tx)
    lines = _lines(tx, events)
    live.read([*lines, *suspects.waiting_for_non_children(tx)])
    while groups := live.take_sampled_groups():
        live.read(suspects.waiting_children(tx, groups))
    if not (troubled := live.troubled()):
        return lines, True
    waiters, held = suspects.behind(tx, [name for name in troubled if "\0" not in name])
    lines |= _lines(tx, [event for event in held if event not in events])
    parents, has_all_parents = suspects.first_parents(tx)
    live.read([*lines, *waiters, *parents])
    return lines, has_all_keys and has_all_parents


def _lines(tx: ReadTransaction, keys: Sequence[str]) -> dict[str, int]:
    """For each limit key, map the id of the first waiting task to the number of tasks that wait for that key.

    `keys` has the event names that the waits for these keys use.
    """
    events = [(event,) for event in keys]
    length = "SELECT count(*) FROM (SELECT 1 FROM waits WHERE event_name = ? LIMIT ?) w"
    lengths = dict(
        zip(events, tx.counts(length, [(*each, _MAX_WAITS_PER_KEY) for each in events]), strict=True)
    )
    return {
        task_id: lengths.get((event,)) or 1 for event, task_id in tx.rows_for_each(_FIRST_IN_LINE, events)
    }


def _is_counted_elsewhere(reasons: Sequence[Reason]) -> bool:
    """Whether the task with these reasons is already counted in the total for its limit key or its queue."""
    in_line = (
        Cause.KEY,
        Cause.QUEUE_LIMIT,
        Cause.WORKERS_BUSY,
        Cause.READY,
        Cause.NOT_TAKEN,
        Cause.PAUSED,
        Cause.CANNOT_RUN,
        Cause.SERVING_FAILED,
    )
    first, end = reasons[0], reasons[-1]
    return first.cause in in_line or (end.cause is Cause.NO_POOL and first.queue == end.queue)


def _group_of(reasons: Sequence[Reason], *, is_line: bool) -> object:
    """Return the key by which a chain of reasons is grouped into a `Holdup`, or None if it is not reported."""
    first, end = reasons[0], reasons[-1]
    if end.cause is Cause.HELD_BACK:
        return None  # `_held_back` reports these tasks.
    is_long = first.cause is Cause.RUNNING and bool(first.note)
    if end.cause not in TROUBLE and not is_long:
        return (
            None if not is_line else (Cause.KEY, first.subject) if first.cause is Cause.KEY else first.queue
        )
    process = end.subject.rpartition(":")[0]
    common: dict[Cause, object] = {
        **dict.fromkeys((Cause.HUNG, Cause.RUNNING), (end.name, end.step.step_name if end.step else "")),
        Cause.BLOCKED_LOOP: process,
        Cause.WORKER_DIED: process,
        Cause.DEADLOCK: end.subject,
        Cause.CANNOT_RUN: end.name,
        Cause.NO_POOL: end.queue if end.count else None,
        Cause.PAUSED: end.queue,
        Cause.NOT_TAKEN: end.queue,
    }
    return end.cause, common.get(end.cause)


def _holdup(reasons: tuple[Reason, ...], tasks: int, *, capped: bool) -> Holdup:
    end = reasons[-1]
    if end.cause is Cause.DEADLOCK:
        own = int(end.task_id == reasons[0].task_id and tasks > 0)
    else:
        own = tasks if len(reasons) == 1 else 0
    return Holdup(
        chain=reasons, tasks=own, waiting=tasks - own, waiting_since=reasons[0].since, capped=capped
    )


def _merged(one: Holdup, other: Holdup) -> Holdup:
    def telling(holdup: Holdup) -> tuple[bool, float, int]:
        """Rank the chains to choose which to show: prefer the oldest root cause, and then the longest chain."""
        since = holdup.end.since
        return since is not None, -since.timestamp() if since else 0.0, len(holdup.chain)

    return Holdup(
        chain=max(one, other, key=telling).chain,
        tasks=one.tasks + other.tasks,
        waiting=one.waiting + other.waiting,
        waiting_since=min(filter(None, (one.waiting_since, other.waiting_since)), default=None),
        capped=one.capped or other.capped,
    )


def _has_grown(tx: ReadTransaction, reasons: Sequence[Reason]) -> bool:
    """Whether the last task to queue for a limit's key was spawned after the key's holder started.

    The holder is the task of the second reason.
    """
    if reasons[0].cause is not Cause.KEY or len(reasons) < 2:
        return False
    row = tx.first(
        """
        SELECT (SELECT t.enqueue_at FROM waits w CROSS JOIN tasks t ON t.task_id = w.task_id
                WHERE w.rowid = (SELECT max(rowid) FROM waits WHERE event_name = ?)), first_started_at
        FROM tasks WHERE task_id = ?
        """,
        (f"{LIMIT_EVENT}{reasons[0].subject}", reasons[1].task_id),
    )
    joined, started = map(moment_of, row or (None, None))
    return joined is not None and started is not None and joined > started


def _held_back(live: LiveTasks, due: Mapping[str, int]) -> list[Holdup]:
    """Return one `Holdup` per name that a pool holds back, with the number of due tasks that no pool will start."""
    tasks = Counter[str]()
    for key, count in due.items():
        if (reason := live.nodes[key].waits[0].reason).cause is Cause.HELD_BACK:
            tasks[reason.name] += count
    return [_holdup((each,), tasks[each.name], capped=False) for each in live.ready.held_back()]


def _retries(tx: ReadTransaction) -> list[Holdup]:
    """Return one `Holdup` per task name for the tasks that wait for a retry after a failure.

    Only the sleeping runs that are due next are read.
    """
    rows = tx.rows(
        """
        SELECT t.task_id, t.task_name, t.queue, t.attempts, r.available_at
        FROM (SELECT task_id, available_at, sleep_cause, started_at FROM runs WHERE state = 'sleeping'
            ORDER BY available_at LIMIT ?) r
        CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.sleep_cause = 'backoff' AND r.started_at IS NULL
        """,
        (_MAX_SLEEPERS,),
    )
    sleepers = "runs WHERE state = 'sleeping' ORDER BY available_at"
    capped = bool(rows) and tx.count_up_to(_MAX_SLEEPERS + 1, sleepers) > _MAX_SLEEPERS
    sizes = Counter(row["task_name"] for row in rows)
    found = []
    for task_id, name, queue, attempts, due in {row["task_name"]: row for row in reversed(rows)}.values():
        note = error_of(tx, "r.task_id = ? AND r.attempt = ? - 1", task_id, attempts)
        end = Reason(
            cause=Cause.RETRY,
            task_id=str(task_id),
            name=str(name),
            queue=str(queue),
            note=note,
            until=moment_of(due),
        )
        found.append(Holdup(chain=(end,), tasks=sizes[name], waiting=0, waiting_since=None, capped=capped))
    return found


def _too_late(tx: ReadTransaction) -> list[Holdup]:
    """Return one `Holdup` per rate limit for the tasks that the limit delays beyond their deadline."""
    waits = "waits WHERE event_name >= ? AND event_name < ? ORDER BY event_name DESC"
    events = (RATE_EVENT, RATE_EVENT + LAST_CHARACTER)
    rows = tx.rows(
        f"""
        SELECT t.task_id, t.task_name, t.queue, w.step_name, {RATE}
        FROM (SELECT task_id, kind, subject, step_name, timeout_at, rate, unreached FROM {waits} LIMIT ?) w
        CROSS JOIN tasks t ON t.task_id = w.task_id
        WHERE w.rate IS NOT NULL AND w.unreached IS NULL AND t.ending IS NULL AND t.deadline_at <= w.timeout_at LIMIT ?
        """,  # noqa: S608 - constants
        (*events, _MAX_RATE_WAITS, _MAX_LATE_TASKS),
    )
    is_partial = tx.count_up_to(_MAX_RATE_WAITS + 1, waits, events) > _MAX_RATE_WAITS
    tx.truncated |= is_partial
    capped = is_partial or len(rows) == _MAX_LATE_TASKS
    late: defaultdict[str, dict[str, Reason]] = defaultdict(dict)
    for row in rows:
        if row["missed_deadline"] is not None and (rate := rate_in(row)) and rate.missed_deadline:
            task_id, name, queue = map(str, row[:3])
            late[rate.key][task_id] = Reason(
                cause=Cause.RATE, task_id=task_id, name=name, queue=queue, subject=rate.key,
                until=rate.missed_deadline, rate=rate
            )  # fmt: skip
    return [
        _holdup(
            (min(tasks.values(), key=lambda each: (each.until, each.task_id)),), len(tasks), capped=capped
        )
        for tasks in late.values()
    ]


def _not_reading(tx: ReadTransaction, live: LiveTasks) -> list[Holdup]:
    """Return one `Holdup` per name for tasks that wait for a message but leave many unread on other topics."""
    rows = tx.rows(
        """
        SELECT t.task_id
        FROM (SELECT task_id FROM (SELECT task_id, sent_at FROM dura_messages WHERE read_at IS NULL
            ORDER BY task_id DESC LIMIT ?) m
              WHERE sent_at <= ? GROUP BY task_id HAVING count(*) >= ?) m
        CROSS JOIN tasks t ON t.task_id = m.task_id WHERE +t.state = 'sleeping'
        """,
        (_MAX_MESSAGES, add_seconds(tx.now, -_UNREAD_SECONDS), _MANY_UNREAD),
    )
    if ids := sorted(str(row[0]) for row in rows):
        live.read(ids)
    reasons = (chain(live.nodes, each)[0] for each in ids if each in live.nodes)
    by_name = grouped((each for each in reasons if each.cause is Cause.MESSAGE), lambda each: each.name)
    return [_holdup((_with_unread(tx, each[0]),), len(each), capped=False) for each in by_name.values()]


def _with_unread(tx: ReadTransaction, reason: Reason) -> Reason:
    if reason.cause is Cause.MESSAGE and (unread := unread_by_topic(tx, reason.task_id)):
        return replace(reason, count=sum(unread.values()), note=", ".join(unread))
    return reason
