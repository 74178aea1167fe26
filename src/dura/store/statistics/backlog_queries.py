"""Measures the current backlog and the recent results of each task name, for the health rules.

The backlog (`owed` in the code) is the work that waits for dura or its workers: tasks that wait for a worker,
a concurrency limit's key, a rate limit or a retry, and the unread messages of busy tasks. A task that waits
for a time, an event, an answer or another task is not backlog.

The numbers of pending and sleeping tasks come from the store's counters, so the trend of a backlog is right
even if the backlog has more rows than a query may read.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import field
from datetime import datetime
from typing import Any, Final, NamedTuple

from dura.base.ids import made_at
from dura.base.reserved_names import LIMIT_EVENT, RATE_EVENT, WaitKind
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import LIVE, TERMINAL, OutcomeKind, SleepCause, State
from dura.base.wait_traits import NEVER_OVERDUE
from dura.db.read_transaction import ReadTransaction
from dura.db.statement import with_fragments
from dura.db.tables.task_counters import COUNTERS, MESSAGE, REPLACED
from dura.records import CountRow, FailingTasks
from dura.records.monitor.health import Behind, count_errors
from dura.store.queries.decode_rows import LAST_CHARACTER, by_column, error_text, moment_of
from dura.store.statistics.baseline import LINE
from dura.store.statistics.time_series import DAY, Durations, text_at
from dura.store.steps.checkpoint_rows import IS_NO_WRITE
from dura.store.waits.wake_runs import IS_STEP_WAIT

_OLDEST_OF_NAME: Final = 200
_MAX_WAITERS: Final = 1_000

_FIRST_RUN: Final = """
    CASE WHEN t.restarts > 0 THEN (SELECT min(o.started_at) FROM runs o WHERE o.task_id = t.task_id) END,
    CASE WHEN t.restarts > 0 THEN (SELECT min(o.attempt) FROM runs o WHERE o.task_id = t.task_id) END
"""
"""SQL for the start time and attempt number of the oldest stored run of the task `t`, if it has restarted."""

_MIN_OUTAGE_TASKS: Final = 10
_MIN_OUTAGE_SECONDS: Final = 10.0
"""A task with the default pauses has failed for this long after four of its five attempts."""


class Waiter(NamedTuple):
    """A task that waits for an event, a poll or a timer."""

    age: float
    """Seconds since the task last made progress. Sleeps, timeouts and the restarts after them do not count."""
    is_timer: bool
    has_timeout: bool


@dataclass(slots=True)
class Present:
    """The current measurements of one task name: its backlog, its failures and its recently ended tasks."""

    states: Counter[str] = field(default_factory=Counter)
    """The number of tasks with this name in each state."""
    owed: Counter[Behind] = field(default_factory=Counter)
    counted: Counter[Behind] = field(default_factory=Counter)
    """The backlog by cause, as far as its rows were read. `owed` also includes an estimate for the unread rows."""
    waited: float = 0.0
    """The longest current wait in the backlog, in seconds.

    Waits for a worker always count. Waits for a limit's key and unread messages count only if there are at
    least `LINE` of them.
    """
    waited_for: Behind = ""
    is_low_priority: bool = False
    """Whether any task that waits for a worker has a negative priority."""
    failing: FailingTasks | None = None
    absorbed: int = 0
    """The number of child tasks that recently failed permanently.

    Their parents may have continued, in which case nothing else reports these failures.
    """
    was_failing: bool = False
    """Whether the name already has the symptom `failing`, and nobody has dealt with its failed children."""
    waiters: Sequence[Waiter] = ()
    """The waiting tasks that are older than `Lives.late_after`."""
    has_more_waiters: bool = False
    arrivals: Sequence[tuple[float, int]] = ()
    """The age in seconds and the number of new tasks of each recorded period. Only read if there are waiters."""
    ends: list[tuple[float, bool]] = field(default_factory=list)
    """For each task that has ended since the previous recording, its life in seconds and whether a wait timed
    out."""
    ran: Durations = field(default_factory=Durations)
    took: Durations = field(default_factory=Durations)
    life: float = 0.0
    """`ran`, `took` and `life` measure the tasks that have completed since the previous recording; see
    `Period`."""

    @property
    def live(self) -> int:
        """How many tasks have not ended."""
        return sum(self.states[state] for state in LIVE)

    @property
    def parked(self) -> int:
        """The number of sleeping tasks that are not backlog, such as those that wait for a time or an event."""
        return max(self.states[State.PENDING] + self.states[State.SLEEPING] - self.owed.total(), 0)

    def line(self, behind: Behind = "") -> dict[str, Any]:
        """Return the fields of `Symptom` for the backlog with the cause `behind`, by default the largest backlog."""
        behind = behind or max(self.owed, key=self.owed.__getitem__)
        tasks = self.counted[behind]
        return {"behind": behind, "tasks": tasks, "capped": tasks < self.owed[behind]}

    def has_waited(self, behind: Behind, seconds: float) -> None:
        """Record the length and cause of a wait, if it is the longest so far."""
        self.waited, self.waited_for = max((self.waited, self.waited_for), (seconds, behind))

    def add(self, behind: Behind, count: int, at_most: int = 0) -> None:
        """Add `count` to the backlog with the cause `behind`.

        If not all rows were read, `at_most` is an upper bound, which is used instead to follow the trend.
        """
        self.counted[behind] += count
        self.owed[behind] += max(count, at_most)


def presents(
    tx: ReadTransaction, counts: Sequence[CountRow], failing: Iterable[FailingTasks], most: int
) -> defaultdict[str, Present]:
    """Return the task counts and the backlog of each task name. Each query reads at most `most` rows."""
    found: defaultdict[str, Present] = defaultdict(Present)
    for row in counts:
        found[row.name].states[row.state] += row.count
    for each in failing:
        found[each.name].failing = each
    if any(each.states[State.PENDING] for each in found.values()):
        _add_pending(tx, found, most)
    if any(each.states[State.SLEEPING] for each in found.values()):
        _add_sleepers(tx, found, most)
    if any(each.live for each in found.values()):
        unread = """
            SELECT t.task_name, count(*), min(m.sent_at)
            FROM (SELECT task_id, sent_at FROM dura_messages WHERE read_at IS NULL ORDER BY task_id DESC LIMIT ?) m
            CROSS JOIN tasks t ON t.task_id = m.task_id WHERE +t.state = 'running' OR +t.state = 'pending' GROUP BY 1
        """
        for name, count, since in tx.rows(unread, (most,)):
            found[str(name)].add("message", count)
            if count >= LINE:
                found[str(name)].has_waited("message", _age(tx, since))
    return found


def _add_pending(tx: ReadTransaction, found: defaultdict[str, Present], most: int) -> None:
    oldest = tx.rows(
        """
        SELECT t.task_name, min(r.available_at), min(r.priority)
        FROM (SELECT task_id, available_at, priority FROM runs WHERE state = 'pending'
              ORDER BY queue, priority DESC, available_at LIMIT ?) r
        CROSS JOIN tasks t ON t.task_id = r.task_id GROUP BY 1
        """,
        (most,),
    )
    pending = {name: each.states[State.PENDING] for name, each in found.items() if each.states[State.PENDING]}
    if sum(pending.values()) > most:
        # The first query missed the back of the queue, where the longest-waiting tasks may be. So also read
        # the oldest tasks of each name.
        of_name = """
            SELECT t.task_name, min(r.available_at), min(r.priority)
            FROM (SELECT task_name, last_attempt_run FROM tasks WHERE task_name = ? AND @in_tasks_live
                ORDER BY enqueue_at LIMIT ?) t
            CROSS JOIN runs r ON r.run_id = t.last_attempt_run WHERE +r.state = 'pending' GROUP BY 1
        """
        each = min(_OLDEST_OF_NAME, most // len(pending) + 1)
        oldest += tx.rows_for_each(with_fragments(of_name), [(name, each) for name in pending])
    for name, count in pending.items():
        found[name].add("worker", count)
    for name, since, priority in oldest:
        found[str(name)].is_low_priority |= isinstance(priority, int) and priority < 0
        found[str(name)].has_waited("worker", _age(tx, since))


def _add_sleepers(tx: ReadTransaction, found: defaultdict[str, Present], most: int) -> None:
    timed = tx.rows(
        f"""
        SELECT t.task_name, CASE WHEN r.available_at <= :now THEN 'worker' ELSE 'retry' END, count(*),
            min(r.available_at)
        FROM (SELECT task_id, available_at, sleep_cause FROM runs WHERE state = 'sleeping'
            ORDER BY available_at LIMIT :most) r
        CROSS JOIN tasks t ON t.task_id = r.task_id
        WHERE r.available_at <= :now OR r.sleep_cause = '{SleepCause.BACKOFF}' GROUP BY 1, 2
        """,  # noqa: S608 - a constant
        {"now": tx.now, "most": most},
    )
    in_line = """
        SELECT t.task_name, CAST(:behind AS TEXT), count(*), min(t.enqueue_at)
        FROM (SELECT task_id, timeout_at FROM waits WHERE event_name >= :first AND event_name < :last
            ORDER BY event_name LIMIT :most) w
        CROSS JOIN tasks t ON t.task_id = w.task_id
        WHERE +t.state = 'sleeping' AND (w.timeout_at IS NULL OR w.timeout_at > :now) GROUP BY 1
    """
    lines = (
        tx.rows(
            in_line,
            {"behind": behind, "first": prefix, "last": prefix + LAST_CHARACTER, "now": tx.now, "most": most},
        )
        for behind, prefix in (("key", LIMIT_EVENT), ("rate", RATE_EVENT))
    )
    for rows in (timed, *lines):
        is_cut = sum(row[2] for row in rows) >= most
        for name, behind, count, since in rows:
            present = found[str(name)]
            present.add(behind, count, present.parked if is_cut else 0)
            # Waits for a rate limit or a retry end at a known time, so their length is not a sign of trouble.
            if behind == "worker" or (behind == "key" and count >= LINE):
                present.has_waited(behind, _age(tx, since))


def failing_tasks(tx: ReadTransaction, counts: Sequence[CountRow], most: int) -> tuple[FailingTasks, ...]:
    """Return the live tasks that keep failing without making progress, grouped by task name.

    Only the latest `most` failed attempts of the last day are read.
    """
    if not any(row.state in LIVE for row in counts):
        return ()
    latest = latest_failures("r.run_id, r.task_id, r.attempt, r.failed_at, r.error_type")
    values = {"since": text_at(tx.moment.timestamp() - DAY), "limit": most}
    rows = tx.rows(
        f"""
        SELECT f.task_name, f.failed_at, f.error_type, (SELECT {MESSAGE} FROM runs r WHERE r.run_id = f.run_id),
               (SELECT o.failed_at FROM runs o
                   WHERE o.task_id = f.task_id AND +o.state = 'failed' AND +o.failed_at >= f.moved_at
                ORDER BY o.attempt LIMIT 1)
        FROM (SELECT t.task_name, t.task_id, r.run_id, r.failed_at, r.error_type,
                     COALESCE((SELECT max(c.updated_at) FROM checkpoints c
                         WHERE c.task_id = t.task_id AND {IS_NO_WRITE}),
                              t.enqueue_at) AS moved_at
              FROM ({latest}) r CROSS JOIN tasks t ON t.task_id = r.task_id CROSS JOIN runs n
                  ON n.run_id = t.last_attempt_run
              WHERE t.terminal_at IS NULL AND t.attempts = r.attempt + 1
                  AND COALESCE(n.sleep_cause, 'backoff') = 'backoff') f
        """,  # noqa: S608 - constants
        values,
    )
    by_name: defaultdict[str, list[tuple[float, float, Any, Any]]] = defaultdict(list)
    for name, last, kind, message, first in sorted(rows, key=lambda row: str(row[1]), reverse=True):
        if first is not None:
            by_name[str(name)].append((_age(tx, last), _age(tx, first), error_text(kind, message), first))
    if not by_name:
        return ()
    capped = tx.count(f"SELECT count(*) FROM ({latest}) r", values) == most  # noqa: S608 - constants
    live = Counter[str]()
    for row in counts:
        live[row.name] += row.count if row.state in LIVE else 0
    return tuple(
        FailingTasks(
            name=name,
            tasks=len(tasks),
            capped=capped and len(tasks) < live[name],
            since=moment_of(max(tasks, key=lambda each: each[1])[3]),
            seconds=max(first - last for last, first, *_ in tasks),
            error=tasks[0][2],
            errors=count_errors([each[2] for each in tasks]),
            is_outage=_is_outage(
                tx, name, [at for last, first, _, at in tasks if first - last >= _MIN_OUTAGE_SECONDS], most
            ),
        )
        for name, tasks in sorted(by_name.items(), key=lambda each: (-len(each[1]), each[0]))
    )


def _is_outage(tx: ReadTransaction, name: str, failing_since: Sequence[Any], most: int) -> bool:
    """Whether enough tasks of a name, which have kept failing since these times, began to after its last completion."""
    if len(failing_since) < _MIN_OUTAGE_TASKS:
        return False
    since = sorted(map(str, failing_since))[-_MIN_OUTAGE_TASKS]
    completed = tx.rows(latest_tasks("t.task_name", State.COMPLETED), {"since": since, "limit": most})
    return name not in {row[0] for row in completed}


def ends(tx: ReadTransaction, since: str, until: str, most: int) -> dict[str, Counter[str]]:
    """Count the tasks that ended, and the attempts that failed, from `since` to just before `until`.

    The result maps each terminal state, and the key `failed_attempts`, to counts by task name.
    """
    columns = "t.task_name, t.terminal_at AS at"
    queries = {state.value: latest_tasks(columns, state) for state in TERMINAL}
    queries["failed_attempts"] = f"""
        SELECT t.task_name, r.failed_at AS at
        FROM ({latest_failures("r.task_id, r.failed_at")}) r CROSS JOIN tasks t ON t.task_id = r.task_id
    """  # noqa: S608 - constants
    counts = "SELECT task_name, count(*) FROM ({}) ended WHERE at < :until GROUP BY 1"
    values = {"since": since, "until": until, "limit": most}
    return {name: _by_name(tx.rows(counts.format(sql), values)) for name, sql in queries.items()}


def absorbed(tx: ReadTransaction, since: str, most: int) -> Counter[str]:
    """Count the child tasks that have failed permanently since `since`, by task name.

    A child is left out if an operator has acknowledged it or its parent.
    """
    latest = latest_tasks("t.task_name, t.parent_id, t.acknowledged_run", State.FAILED)
    sql = f"""
        SELECT t.task_name, count(*) FROM ({latest}) t LEFT JOIN tasks p ON p.task_id = t.parent_id
        WHERE t.parent_id IS NOT NULL AND t.acknowledged_run IS NULL
        AND NOT COALESCE(p.acknowledged_run = p.last_attempt_run, FALSE) GROUP BY 1
    """  # noqa: S608 - constants
    return _by_name(tx.rows(sql, {"since": since, "limit": most}))


def add_times(tx: ReadTransaction, found: defaultdict[str, Present], since: str, most: int) -> None:
    """Add to `found` the durations of the latest `most` tasks that completed between `since` and now."""
    for task in timed_tasks(tx, since, most):
        if task.ended_at < tx.now:
            each = found[task.name]
            if task.is_measured:
                each.ran.add(task.ran)
            each.took.add(task.took)
            each.life = max(each.life, task.life)


def add_ends(
    tx: ReadTransaction, found: defaultdict[str, Present], state: State, since: str, most: int
) -> None:
    """Add to `found` the lifetimes of the latest `most` tasks that ended in `state` between `since` and now."""
    latest = latest_tasks("t.task_id, t.task_name, t.first_started_at, t.terminal_at, t.restarts", state)
    sql = f"""
        SELECT t.task_name, t.terminal_at, t.task_id, t.first_started_at, {_FIRST_RUN},
               (SELECT 1 FROM checkpoints c WHERE c.task_id = t.task_id AND c.kind = '{OutcomeKind.TIMEOUT}' LIMIT 1)
        FROM ({latest}) t WHERE t.terminal_at < :until AND t.first_started_at IS NOT NULL
    """  # noqa: S608 - constants
    values = {"since": since, "until": tx.now, "limit": most}
    for name, ended, task_id, started, first, attempt, has_timed_out in tx.rows(sql, values):
        life = _age_across_restarts(tx, task_id, first or started, attempt) - _age(tx, ended)
        found[str(name)].ends.append((life, bool(has_timed_out)))


def add_waiters(tx: ReadTransaction, name: str, present: Present, late_after: float) -> None:
    """Set `present.waiters` to the tasks with this name that have waited at least `late_after` seconds.

    If there are very many tasks, only the oldest and the newest are read. A task that waits for a message is
    normally just idle, so it counts only if it has an unread message, whose sender has got no reply.
    """
    sql = f"""
        SELECT t.task_id, w.kind, CASE WHEN w.kind = 'poll' THEN w.gives_up_at ELSE w.timeout_at END,
               t.first_started_at, {_FIRST_RUN},
               (SELECT max(c.updated_at) FROM checkpoints c WHERE c.task_id = t.task_id AND {IS_NO_WRITE}),
               (SELECT min(m.sent_at) FROM dura_messages m WHERE m.task_id = t.task_id AND m.read_at IS NULL)
        FROM (SELECT task_id, last_attempt_run, first_started_at, restarts FROM tasks
              WHERE task_name = ? AND @in_tasks_live AND enqueue_at <= ? ORDER BY enqueue_at DIRECTION LIMIT ?) t
        CROSS JOIN runs r ON r.run_id = t.last_attempt_run LEFT JOIN waits w ON w.task_id = t.task_id AND {IS_STEP_WAIT}
        WHERE +r.state = 'sleeping' AND r.started_at IS NOT NULL AND r.sleep_cause != '{SleepCause.DEFERRED}'
    """  # noqa: S608 - constants
    rows = tx.rows(with_fragments(sql.replace("DIRECTION", "ASC")), (name, tx.now, _MAX_WAITERS))
    if present.live > _MAX_WAITERS:
        until = text_at(max(tx.moment.timestamp() - late_after, 0.0))
        newest = tx.rows(with_fragments(sql.replace("DIRECTION", "DESC")), (name, until, _MAX_WAITERS))
        present.has_more_waiters = {row[0] for row in rows}.isdisjoint(row[0] for row in newest) and bool(
            newest
        )
        rows += newest
    found = filter(None, (_waiter(tx, each, late_after) for each in by_column(rows, 0).values()))
    present.waiters = [each for each in found if each.age >= late_after]
    if present.waiters:
        arrivals = "SELECT ended_at, arrived FROM dura_series WHERE task_name = ? AND arrived > 0"
        present.arrivals = [(_age(tx, at), n) for at, n in tx.rows(arrivals, (name,)) if isinstance(n, int)]


def _waiter(tx: ReadTransaction, waits: Sequence[Any], late_after: float) -> Waiter | None:
    """Build a `Waiter` from the rows of one task's waits, or return None if the wait cannot be overdue."""
    task_id, _, _, started, first, attempt, moved, unread = waits[0]
    kinds = {each[1] for each in waits}
    if kinds.intersection(NEVER_OVERDUE) - ({WaitKind.MESSAGE} if unread else set()):
        return None
    is_timer, has_timeout = kinds == {WaitKind.SLEEP}, any(each[2] for each in waits)
    if (
        is_timer
        and _age(tx, moved or started) - min(tx.age(moment_of(each[2])) for each in waits) >= late_after
    ):
        # The code asked for this long sleep, so it is not overdue. Only a loop of shorter sleeps may be
        # endless.
        return None
    if is_timer or (has_timeout and first):
        age = _age_across_restarts(tx, task_id, first or started, attempt)
    else:
        age = _age(tx, moved or started)
    return Waiter(min(age, _age(tx, unread)) if WaitKind.MESSAGE in kinds else age, is_timer, has_timeout)


def _age_across_restarts(tx: ReadTransaction, task_id: Any, started: Any, attempt: Any) -> float:
    """Return the seconds since a task first started, including the time before its restarts.

    A task keeps only the runs of its latest restarts. If the first run is gone, the timestamp in the task's
    id is used.
    """
    made = made_at(str(task_id)) if attempt not in (None, 1) else None
    return max(_age(tx, started), tx.age(made))


def _by_name(rows: Iterable[Any]) -> Counter[str]:
    return Counter({str(name): count for name, count in rows})


def _age(tx: ReadTransaction, stored: Any) -> float:
    return max(tx.age(moment_of(stored)), 0.0)


# --- counts and recent ends ---------------------------------------------------------------------------------


def counts(tx: ReadTransaction) -> tuple[CountRow, ...]:
    """Count tasks by queue, name and state, in that order."""
    tasks = {tuple(row[:3]): row[3] for row in tx.rows(COUNTERS) if row[3] > 0}
    replaced = {key[:2]: tasks.pop(key) for key in list(tasks) if key[2] == REPLACED}
    for (queue, name), count in replaced.items():
        tasks[queue, name, "failed"] = tasks.get((queue, name, "failed"), 0) + count
    return tuple(
        CountRow(
            queue=queue,
            name=name,
            state=state,
            count=count,
            replaced=replaced.get((queue, name), 0) if state == State.FAILED else 0,
        )
        for (queue, name, state), count in sorted(tasks.items())
    )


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
        except ValueError, TypeError, OverflowError:
            continue  # A time is missing or invalid, so the row is damaged.
        is_measured = microseconds is not None or due >= started
        took = max(ran, due) if waits else max(first, due) if key is None else life
        found.append(TimedTask(str(name), ended_at, max(due - started, 0.0), ran, is_measured, took, life))
    return found
