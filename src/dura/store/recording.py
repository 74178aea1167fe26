"""Adds a minute to the series of each task name, and judges it.

Nothing on the path of a task counts for the series. Ends are counted along the indexes of their times, and arrivals follow from those and
the counters of live tasks, which cleanup never changes. All of that is read without the write lock. Of several pools that have read the
same minute, the first one writes it. A minute in which nothing happened and nothing was owed is not written.
"""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Final, NamedTuple

from dura.clock import from_text, seconds_between, to_text
from dura.reserved import StateNamespace
from dura.states import State
from dura.store.core import state
from dura.store.core.backend import Backend
from dura.store.core.connection import Connection, Row, Values
from dura.store.core.damage import any_text
from dura.store.core.transaction import Transaction
from dura.store.queries.health import measuring
from dura.store.queries.health.judgements import UNTIL, Judgement, judgements, recorded_until
from dura.store.queries.health.measuring import Present
from dura.store.queries.health.rules import MOST_DURATIONS, Evidence, judge, needs_past
from dura.store.queries.health.usual import WINDOW, Incident, learning_edge, usual_of
from dura.store.queries.queues import counts
from dura.store.queries.read_transaction import LAST_ROWID, ReadTransaction, moment_of
from dura.store.upkeep import series
from dura.store.upkeep.series import DAY, HOUR, HOURS_KEPT, MINUTE, Period, text_at

_MOST_ENDS: Final = 1_000_000
_MOST_OWED: Final = 20_000
_MOST_SAMPLED: Final = 5_000
"""Of completed tasks for their durations, and of failed attempts for the tasks that only fail."""

_LONGEST_PERIOD: Final = 3 * HOUR
"""Ends before that are not counted, after a time in which no pool has recorded."""

_THOROUGH_SECONDS: Final = 300.0
"""How often a name that looks well is judged by more than its last window."""

_LATEST_PERIODS: Final = 200
_LEAST_COMPARED: Final = 30
_ALL_PERIODS: Final = 10_000
_MOST_LEARNT: Final = 10
"""Names whose usual is learnt anew in one minute."""


class _Measured(NamedTuple):
    present: Present
    period: Period | None
    """None if it is empty."""
    live: int
    """See `Judgement.live`."""


class _Change(NamedTuple):
    """What to write for one name."""

    judgement: Judgement | None
    """None if nothing is left to know of it."""
    before: Sequence[Period]
    after: Sequence[Period]


class Recorded(NamedTuple):
    """The result of `record`."""

    pause: float
    """Seconds until the next minute is over."""
    idle_until: str = ""
    """The present time, if there was nothing to record."""


def record(
    database: Backend,
    patience: float = math.inf,
    *,
    idle_until: str = "",
    before_removal: str | None = None,
) -> Recorded:
    """Record, if a minute has passed since the last time.

    Args:
        database: The store.
        patience: How long to wait for the write lock, in seconds.
        idle_until: From the previous call. The store does not know it, since an idle minute is not written.
        before_removal: Instead, record at once if the series lack tasks that ended before this time, and pools record in this store.

    Raises:
        StoreError: The store cannot be used.
    """
    now = database.now()

    def read(connection: Connection) -> Recorded | Callable[[Transaction], None]:
        tx, seen = _Reading(connection, database.path, now), _mark(connection)
        if (until := recorded_until(tx)) is None and before_removal is None:
            first = tx.first(
                "SELECT enqueue_at FROM tasks WHERE rowid < ? ORDER BY rowid LIMIT 1", (LAST_ROWID,)
            )
            until = moment_of(first[0]) if first else None
        if until is None or (before_removal is not None and before_removal <= to_text(until)):
            return Recorded(MINUTE)
        passed = (tx.moment - until).total_seconds()
        if before_removal is None and -MINUTE < passed < MINUTE:
            return Recorded(MINUTE - passed)
        if to_text(until) < idle_until <= now:
            passed = seconds_between(idle_until, now)
        # After the clock was set back, the series goes on from the present.
        changes = _changes(tx, MINUTE if passed < 0 else min(passed, _LONGEST_PERIOD))
        return partial(_write, seen=seen, now=now, changes=changes) if changes else Recorded(MINUTE, now)

    if isinstance(found := database.read(read), Recorded):
        return found
    database.write(found, patience=patience)
    return Recorded(MINUTE)


class _Reading(ReadTransaction):
    """The monitor's queries on a connection of the engine. Their rows have no column names, and they have no time limit."""

    indexes = frozenset(
        {"dura_messages_unread", "runs_failed", "runs_pending", "tasks_live", "tasks_terminal"}
    )

    def __init__(self, connection: Connection, path: str, now: str) -> None:
        super().__init__(path, from_text(now))
        self._connection = connection

    def stream(self, sql: str, values: Values = ()) -> Generator[Row]:
        with any_text(self._connection):
            rows = self._connection.execute(sql, values).fetchall()
        yield from rows

    def living(self, pools: Collection[str]) -> dict[str, bool]:  # noqa: ARG002
        return {}


def _mark(connection: Connection) -> str | None:
    """The end of the latest recording, as it is stored."""
    with any_text(connection):
        return state.get(connection, StateNamespace.RECORDING, UNTIL)


def _changes(tx: ReadTransaction, seconds: float) -> dict[str, _Change]:
    """Measure and judge the last seconds."""
    now, judged = tx.moment.timestamp(), defaultdict(Judgement, judgements(tx))
    due = sorted(
        (each.learn_at, name) for name, each in judged.items() if not now < each.learn_at <= now + HOUR
    )
    measured = _measured(tx, seconds, judged)
    is_thorough = now // _THOROUGH_SECONDS != (now - seconds) // _THOROUGH_SECONDS
    thorough = {
        name
        for name, each in measured.items()
        if is_thorough or judged[name].symptoms or needs_past(each.present)
    }
    latest = {name: _latest(tx, name, is_thorough=name in thorough) for name in measured}
    periods = {name: _with(latest[name], each.period) for name, each in measured.items()}
    owed_to_all = Counter[float]()
    for of_name in periods.values():
        for each in takewhile(lambda each: each.ended > now - WINDOW, reversed(of_name)):
            owed_to_all[each.ended] += each.owed
    changes = {}
    for name, (present, period, live) in measured.items():
        before, last = judged[name], latest[name][-1:]
        evidence = Evidence(
            name,
            periods[name],
            present,
            before.usual,
            now,
            has_past=name in thorough,
            lives=before.lives,
            owed_to_all=owed_to_all,
        )
        after = _remembered(before._replace(live=live, symptoms=judge(evidence, before.symptoms)), evidence)
        if period or after != before or after.symptoms:
            changes[name] = _Change(after, last, _with(last, period))
    # An idle store waits with learning and forgetting until something has to be written.
    for _, name in due[:_MOST_LEARNT] if changes else ():
        judgement = changes[name].judgement if name in changes else None
        changes[name] = _learnt(
            tx, name, judgement or judged[name], measured[name].period if name in measured else None
        )
    return changes


def _remembered(judgement: Judgement, evidence: Evidence) -> Judgement:
    """Note the lives that have just ended, and whether an incident goes on."""
    now, present, incidents = evidence.now, evidence.present, judgement.incidents
    # Only the symptoms of unfinished work have tasks.
    stuck = {kind: each.symptom for kind, each in judgement.symptoms.items() if each.symptom.tasks}
    if stuck.keys() - {"overdue"}:
        began = now - max(present.waited, 3 * WINDOW)
        goes_on = [each.began for each in incidents if each.ended >= began]
        earlier = [each for each in incidents if now - HOURS_KEPT < each.ended < began]
        judgement = judgement._replace(incidents=[*earlier, Incident(min([began, *goes_on]), now)])
    if present.ends:
        judgement = judgement._replace(lives=judgement.lives.learnt(present.ends, now, is_stuck=bool(stuck)))
    return judgement


def _measured(tx: ReadTransaction, seconds: float, judged: Mapping[str, Judgement]) -> dict[str, _Measured]:
    """Measure the names that have done something, or have to be judged for another reason."""
    now, known = tx.moment.timestamp(), counts(tx)
    since = text_at(now - seconds)
    presents = measuring.presents(tx, known, measuring.failing_tasks(tx, known, _MOST_SAMPLED), _MOST_OWED)
    ends = measuring.ends(tx, since, tx.now, _MOST_ENDS)
    times = measuring.times(tx, since, tx.now, _MOST_SAMPLED) if ends["completed"] else {}
    for name, count in measuring.absorbed(tx, text_at(now - WINDOW), _MOST_SAMPLED).items():
        presents[name].absorbed = count
    for ended in (State.COMPLETED, State.CANCELLED):
        if ends[ended]:
            for name, lives in measuring.ended_lives(tx, ended, since, tx.now, _MOST_SAMPLED).items():
                presents[name].ends = [*presents[name].ends, *lives]
    found = {}
    for name in {*presents, *judged}:
        if type(name) is not str:
            continue  # It is not UTF-8.
        present, before = presents[name], judged.get(name, Judgement())
        counted = {field: each[name] for field, each in ends.items()}
        period, live = _period(
            now, seconds, present, before.live, counted, times.get(name) or measuring.Times()
        )
        if present.states[State.SLEEPING] and (age := before.lives.late_after()) < math.inf:
            measuring.add_waiters(tx, name, present, age)
        if period or present.waiters or before.symptoms:
            found[name] = _Measured(present, period, live)
    return found


def _period(
    now: float, seconds: float, present: Present, live: int, counted: dict[str, Any], times: measuring.Times
) -> tuple[Period | None, int]:
    """The period that ends now, unless it is empty, and the number of live tasks that follows from it."""
    ended = counted["completed"] + counted["failed"] + counted["cancelled"]
    # Tasks that have ended just now are counted next time, and so are as many arrivals.
    arrived = max(present.live - live + ended, 0)
    period = Period(
        began=now - seconds,
        ended=now,
        arrived=arrived,
        most_arrived=arrived,
        owed=present.owed.total(),
        running=present.states[State.RUNNING],
        waited_seconds=round(present.waited),
        failing_seconds=round(present.failing.seconds) if present.failing else 0,
        life_seconds=math.ceil(times.life),
        ran=times.ran,
        took=times.took,
        **counted,
    )
    return period if any(period[2:]) else None, live + arrived - ended


def _latest(tx: ReadTransaction, name: str, *, is_thorough: bool) -> list[Period]:
    """The periods of the last day, or only of the last window. Only those whose durations are compared have them, to save time."""
    rows: list[Any] = []
    since, durations = text_at(tx.moment.timestamp() - (DAY if is_thorough else WINDOW)), 0
    for row in tx.rows(series.LATEST, (name, since, _LATEST_PERIODS)):
        if str(row[1]) <= tx.now:
            is_compared = durations < MOST_DURATIONS or len(rows) < _LEAST_COMPARED
            rows.append(row if is_compared else (*[*row][:-2], "{}", "{}"))
            durations += row[4] if isinstance(row[4], int) else 0
    return series.periods_of(rows)


def _with(periods: Sequence[Period], new: Period | None) -> list[Period]:
    """Add a period. A cleanup can bring several in a minute, which become one."""
    if new is None:
        return [*periods]
    if periods and new.ended - periods[-1].began <= MINUTE:
        both = series.merged([periods[-1], new])
        return [*periods[:-1], both._replace(most_arrived=both.arrived, owed=new.owed, running=new.running)]
    return [*periods, new]


def _learnt(tx: ReadTransaction, name: str, judgement: Judgement, new: Period | None) -> _Change:
    """Roll the series of a name up, and learn from it."""
    now = tx.moment.timestamp()
    before = series.periods_of(tx.rows(series.LATEST, (name, "", _ALL_PERIODS)))
    if not (after := series.rolled_up(_with([each for each in before if each.ended <= now], new), now)):
        return _Change(judgement._replace(learn_at=now + HOUR) if judgement.live else None, before, after)
    starts = (each.symptom.since for each in judgement.symptoms.values())
    unwell_since = min((each.timestamp() - 3 * WINDOW for each in starts if each is not None), default=None)
    usual = judgement.usual
    edge = learning_edge(after, now, unwell_since)
    if unwell_since is None or edge > unwell_since:
        usual = usual_of(after, edge, judgement.incidents)
    pause = min(max((now - after[0].began) / 8, 2 * MINUTE), HOUR)
    return _Change(judgement._replace(usual=usual, learn_at=now + pause), before, after)


def _write(tx: Transaction, seen: str | None, now: str, changes: dict[str, _Change]) -> None:
    state.lock_key(tx, StateNamespace.RECORDING)
    if _mark(tx.connection) != seen:
        return
    state.put(tx, StateNamespace.RECORDING, [(UNTIL, json.dumps(now))])
    kept = [(name, each.judgement.stored()) for name, each in changes.items() if each.judgement is not None]
    state.put(tx, StateNamespace.HEALTH, kept)
    for name, change in changes.items():
        series.replace_periods(tx, name, change.before, change.after)
        if change.judgement is None:
            state.delete(tx, StateNamespace.HEALTH, name)
