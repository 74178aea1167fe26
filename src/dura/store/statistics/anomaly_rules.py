"""The rules that find a task name's symptoms: failing, stuck, growing, slower and overdue.

The rules use only statistics, and do not look for causes. Each rule compares the latest recorded periods with
the name's baseline (`Usual`), and yields scores. A symptom begins at a score of 1. It ends when the score has
been below 0.5 for five minutes, so that it does not flap.

A "window" is the span of time that a rule looks back over, normally ten minutes. In names, `line` and `owed`
mean the backlog, which `measuring` defines.
"""

import json
import math
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime
from functools import lru_cache
from itertools import combinations, pairwise, takewhile
from typing import Any, Final, NamedTuple, get_args

from dura.base.clock import to_text
from dura.base.states import State
from dura.db.read_transaction import ReadTransaction
from dura.errors import UNREADABLE, raised_by_dura
from dura.records import Symptom
from dura.records.monitor.health import Behind, SymptomKind
from dura.store.queries.decode_rows import json_of, moment_of
from dura.store.statistics.backlog_queries import Present
from dura.store.statistics.baseline import (
    FELT_WAIT,
    LINE,
    PARTS,
    SAMPLE,
    TIMES,
    WINDOW,
    Lives,
    Usual,
    patience,
)
from dura.store.statistics.time_series import DAY, HOUR, MINUTE, MINUTES_KEPT, Durations, Period, durations_of

ENOUGH: Final = 10
"""The minimum number of tasks from which the rules draw a conclusion."""

MAX_SILENCE_SECONDS: Final = DAY + 2 * HOUR
"""Seconds for which a name with failed child tasks keeps the symptom `failing` while no task ends.

This is long enough to bridge the gap between two daily batches.
"""

_SLOWER_TIMES: Final = 2.5
"""How many times as long as usual tasks must run to count as slower.

It is a little less than `TIMES`, because the usual duration is already that of the slowest hour.
"""

_FELT_SECONDS: Final = 3.0
"""A slowdown of fewer seconds than this is never a symptom."""

_COMPARISONS: Final = (
    (5, 0.5, 0.9, 2.5),
    (ENOUGH, 0.5, 0.9, 1.3),
    (SAMPLE, 0.5, 0.75, 1.3),
    (SAMPLE, 0.9, 0.95, 2.5),
)
"""The comparisons that `_slower` makes.

Each row says how many of the latest durations are used. Then come the percentile that is compared,
a higher percentile, and a factor. Durations vary by chance, so the compared percentile must also exceed the
higher percentile of the usual durations, multiplied by the factor.
"""

_FAILED_SHARE: Final = 0.05
"""The fraction of tasks that may fail without causing a symptom."""

_FIRST_FAILURE_SECONDS: Final = 45.0
"""Seconds for which tasks may keep failing if no task with their name has ever completed.

Including the wait for the next recording, such a name is reported in under two minutes.
"""

_CLEARED: Final = 0.5
_KEEPS: Final = 0.75
"""A score that is high enough to keep an existing symptom, but too low to begin a new one."""

_FADING_SECONDS: Final = 300.0

_STANDING_WINDOWS: Final = 3
"""The number of windows after which a backlog that delays tasks by minutes and does not shrink is stuck."""

_LONGER_LIVES: Final = 2.0
"""The factor by which all tasks may live longer than usual without causing the symptom `overdue`."""


class Evidence(NamedTuple):
    """The input of the rules for one task name: its recent statistics, current state and baseline."""

    name: str
    periods: Sequence[Period]
    """The latest recorded periods, oldest first."""
    present: Present
    usual: Usual
    now: float
    lives: Lives = Lives()
    window: float = WINDOW

    def since(self, seconds: float) -> list[Period]:
        """Return the periods that ended within the last `seconds`, newest first."""
        return [*takewhile(lambda each: each.ended > self.now - seconds, reversed(self.periods))]

    def at(self, seconds_ago: float) -> Period:
        """Return the latest period that had ended `seconds_ago` seconds ago, or an empty period if none had."""
        then = self.now - seconds_ago
        return next((each for each in reversed(self.periods) if each.ended <= then), Period(then, then))

    @property
    def line_window(self) -> float:
        """The span of time over which the backlog is judged, in seconds.

        Tasks with a negative priority are expected to wait, so their backlog gets an hour instead of ten
        minutes.
        """
        return self.window * (HOUR / WINDOW if self.present.is_low_priority else 1)


class Held(NamedTuple):
    """A current symptom, and the Unix time since which its score has been low enough to end it, if it is."""

    symptom: Symptom
    better_since: float | None = None


type _Scored = tuple[float, dict[str, Any]]
"""A rule's score, and the fields for the `Symptom` that the score may cause."""


def judge(evidence: Evidence, held: Mapping[SymptomKind, Held]) -> dict[SymptomKind, Held]:
    """Apply all rules to a task name and return its symptoms. `held` is the result of the previous call."""
    found, now = {}, evidence.now
    for kind, rule in _RULES.items():
        score, facts = max(rule(evidence), key=lambda each: each[0], default=(0.0, {}))
        if (before := held.get(kind)) is None:
            if score >= 1:
                since = datetime.fromtimestamp(now, UTC)
                found[kind] = Held(Symptom(name=evidence.name, kind=kind, since=since, **facts))
        elif score >= _CLEARED:
            found[kind] = Held(Symptom(name=evidence.name, kind=kind, since=before.symptom.since, **facts))
        elif 0 <= now - (better := before.better_since or now) < _FADING_SECONDS:
            found[kind] = Held(replace(before.symptom, fading=True), better)
    return found


def _failing(evidence: Evidence) -> Iterator[_Scored]:
    """Yield scores for `failing`: tasks keep failing without progress, or far more children fail than usual."""
    present, usual, lately = evidence.present, evidence.usual, evidence.since(evidence.window)
    completed = sum(each.completed for each in lately)
    if (failing := present.failing) is not None:
        lasted = 0.0 if failing.since is None else evidence.now - failing.since.timestamp()
        facts: dict[str, Any] = {"tasks": failing.tasks, "seconds": lasted, "completed": completed}
        # Parked tasks have made progress although they have not completed, so they are evidence against an
        # outage.
        is_outage = failing.tasks > present.parked or failing.tasks >= ENOUGH * TIMES
        if is_outage and not (usual.completed or present.states[State.COMPLETED] or completed):
            # The score is 0 if tasks have failed only once and are running again, since that attempt may
            # succeed.
            yield (lasted / _FIRST_FAILURE_SECONDS if failing.seconds or present.owed else 0.0), facts
        usual_seconds = TIMES * max(usual.failing, *usual.ran, *usual.took[:1], 0.0)
        if is_outage and failing.tasks >= max(ENOUGH, completed):
            yield failing.seconds / (MINUTE + usual_seconds), facts
        # Allow for the time spent in the queue, because each retry goes to the back of the queue.
        in_line = TIMES * max((each.waited_seconds for each in evidence.since(lasted)), default=0)
        yield failing.seconds / (evidence.window + usual_seconds + in_line), facts
    if present.absorbed and lately:
        share = min(_FAILED_SHARE + TIMES * usual.failed, 0.5) if usual.completed >= SAMPLE else 0.5
        expected = share * (present.absorbed + completed)
        # The margin above `expected` allows for random variation.
        allowed = expected + 2 * math.sqrt(expected) + TIMES
        yield present.absorbed / allowed, _failed_in(evidence, lately)
    if present.absorbed or present.was_failing:
        yield from _failing_batches(evidence)


def _failing_batches(evidence: Evidence) -> Iterator[_Scored]:
    """Yield a score for `failing` from the latest child tasks that ended, even if that was long ago.

    Children may be spawned only once an hour or once a day, so the latest window may have none.
    """
    ends = [each for each in reversed(evidence.periods) if each.failed or each.completed]
    if not ends or ends[0].failed <= ends[0].completed:
        return
    in_a_row = [*takewhile(lambda each: not each.completed, ends)]
    is_long = sum(each.failed for each in in_a_row) >= ENOUGH and ends[0].ended - in_a_row[-1].ended > HOUR
    if is_long and TIMES * evidence.usual.failed < 1:
        yield 1.0, _failed_in(evidence, in_a_row)
    elif evidence.present.was_failing:
        # Keep the symptom, because a time in which no task ends is not a recovery.
        latest = [each for each in ends if each.ended > ends[0].ended - evidence.window]
        yield _CLEARED, _failed_in(evidence, latest)


def _failed_in(evidence: Evidence, periods: Sequence[Period]) -> dict[str, Any]:
    """Return the fields of a `Symptom` about the tasks that failed permanently in `periods` (newest first)."""
    return {
        "failed": sum(each.failed for each in periods),
        "completed": sum(each.completed for each in periods),
        "seconds": max(evidence.now - periods[-1].began, evidence.window),
        "for_good": True,
    }


def _stuck(evidence: Evidence) -> Iterator[_Scored]:
    """Yield scores for `stuck`: work has waited far longer than usual, and the backlog is not shrinking."""
    present, usual, window = evidence.present, evidence.usual, evidence.line_window
    lately, owed = evidence.since(window), present.owed.total()
    completed = sum(each.completed for each in lately)
    is_batch = not any(each.arrived for each in lately) and present.waited_for != "message"
    if not owed or _shrinks(evidence) or (is_batch and (completed or any(each.running for each in lately))):
        return
    allowed = TIMES * (usual.waited + sum(usual.ran[:1]))
    score = present.waited / (allowed + window)
    first, second = evidence.at(window), evidence.at(window / 2)
    # A backlog may have built up while no pool was recording. Give it time to shrink before calling it stuck.
    stands = second.waited_seconds >= window / TIMES and first.owed <= second.owed <= owed
    stands &= all(each.owed <= owed for each in lately)
    facts = present.line(present.waited_for) | {"seconds": present.waited, "completed": completed}
    yield score if stands else min(score, _KEEPS), facts
    # A shorter wait also counts as stuck, if the backlog has caused it for several windows without a break.
    span, felt = _STANDING_WINDOWS * window, allowed + FELT_WAIT * window / WINDOW
    if all(
        each.owed >= LINE and each.waited_seconds >= felt
        for each in (evidence.at(span), *evidence.since(span))
    ):
        *earlier, latest = (min(lengths) for lengths in _lengths(evidence, window, _STANDING_WINDOWS))
        yield 1.0 if all(0 < each <= latest for each in earlier) else _KEEPS, facts


def _growing(evidence: Evidence) -> Iterator[_Scored]:
    """Yield scores for `growing`: the backlog keeps growing.

    That is the case if its minimum size has risen over three windows, it is larger than its usual peak, and
    it would take minutes to work off.
    """
    present, usual, owed = evidence.present, evidence.usual, evidence.present.owed.total()
    completed = sum(each.completed for each in evidence.since(evidence.window))
    peak = max(TIMES / 2 * usual.owed, usual.owed + usual.most_arrived)
    score = owed / max(peak + LINE, completed * FELT_WAIT / evidence.window)
    if score < _CLEARED or _shrinks(evidence):
        return
    if (facts := present.line())["behind"] == "worker" and present.waited < FELT_WAIT:
        return
    for width in (evidence.line_window, evidence.line_window * HOUR / WINDOW):
        first, second, third = (min(lengths) for lengths in _lengths(evidence, width, 3))
        is_fed = any(each.arrived for each in evidence.since(width)) or facts["behind"] == "message"
        # No period is recorded for an idle minute. So require a history without gaps, which could hide times
        # when the backlog was empty.
        recorded = sum(each.ended - each.began for each in evidence.since(2 * width))
        has_risen = first < second < third and is_fed and recorded > 2 * width - MINUTE
        then = evidence.at(2 * width)
        seconds = evidence.now - then.ended if then.owed else 2 * width
        trend = {"seconds": seconds, "growth": min(max(owed - then.owed, 0), facts["tasks"])}
        yield score * third / owed if has_risen else min(score, _KEEPS), facts | trend


def _lengths(evidence: Evidence, width: float, count: int) -> list[list[int]]:
    """Return the recorded backlog sizes in each of the last `count` windows of `width` seconds, oldest first."""
    windows: list[list[int]] = [[] for _ in range(count)]
    for each in evidence.since(width * count):
        windows[min(max(int((evidence.now - each.ended) // width), 0), count - 1)].append(each.owed)
    return [lengths or [0] for lengths in reversed(windows)]


def _shrinks(evidence: Evidence) -> bool:
    """Whether the backlog is below its minimum in the previous window.

    It must either be clearly below that minimum now, or have been below it for the whole latest window.
    """
    before, latest = _lengths(evidence, evidence.window, 2)
    return max(latest) < min(before) or latest[0] < _KEEPS * min(before)


def _slower(evidence: Evidence) -> Iterator[_Scored]:
    """Yield scores for `slower`: tasks run several times as long as in the slowest hour of a usual day."""
    usual, lately = evidence.usual, len(evidence.since(evidence.window))
    periods = evidence.since(min(evidence.now - usual.until, DAY))
    limits = dict(zip(PARTS, usual.ran, strict=False))
    latest = _latest_durations(periods, 5, lately)
    for tasks, part, higher, factor in _COMPARISONS:
        # A few earlier tasks are enough to know the median. More are needed to know how slow the slowest are.
        least = 2 if part == PARTS[0] else ENOUGH * ENOUGH
        durations = _latest_durations(periods, tasks, lately)
        if not limits or usual.completed < least or durations.total() < tasks:
            continue
        if (latest.percentile(part) or 0) <= TIMES / 2 * limits[part]:
            continue  # The very latest tasks are fast again, so the slowdown is over.
        limit = max(_SLOWER_TIMES * limits[part], factor * limits[higher]) * (1 + TIMES / usual.completed)
        # Nobody notices a few more seconds in a task that waits for five minutes anyway.
        unfelt = min(usual.least_life, WINDOW) / 2 if usual.least_life > WINDOW / 2 else 0.0
        limit = max(limit + _FELT_SECONDS, unfelt)
        seconds = durations.percentile(part) or 0.0
        facts = {"seconds": seconds, "usual_seconds": limits[part]}
        # Half of the limit is hardly slower than usual, so the score is 0 there and the symptom ends earlier.
        yield 2 * seconds / limit - 1, facts | {"completed": durations.total() if part > PARTS[0] else 0}


def _latest_durations(periods: Sequence[Period], tasks: int, least: int) -> Durations:
    """Return a histogram of how long the latest tasks ran.

    Periods are added, newest first, until there are at least `tasks` durations from at least `least` periods.
    """
    found = Durations()
    for used, each in enumerate(periods):
        if used >= least and found.total() >= tasks:
            break
        found.add_all(each.ran)
    return found


def _overdue(evidence: Evidence) -> Iterator[_Scored]:
    """Yield scores for `overdue`: too many old tasks are still waiting.

    Their number is compared with how many would be alive if every task lived twice as long as usual.
    """
    lives, capped = evidence.lives.usual, evidence.present.has_more_waiters
    if not (ages := _counted_ages(evidence)):
        return
    median = lives.percentile(0.5)
    facts = {"tasks": len(ages), "capped": capped, "seconds": ages[-1], "usual_seconds": median}
    # Sleeping tasks alone begin the symptom only if some task has completed. The lifetimes of cancelled tasks
    # do not show how long a task is meant to sleep.
    has_completed = evidence.usual.completed or evidence.present.states[State.COMPLETED]
    may_begin = has_completed or not all(each.is_timer for each in evidence.present.waiters)
    # Divide the ages into bands, each twice as wide as the one before. Every range of adjacent bands is
    # scored, since the tasks of an incident may be in any of them.
    first = evidence.lives.late_after()
    edges = [first * 2**number for number in range(int(math.log2(max(ages[-1] / first, 1))) + 2)]
    expected = [_still_alive(evidence, *band) for band in pairwise(edges)]
    for low, high in combinations(range(len(edges)), 2):
        late, usual = bisect_left(ages, edges[high]) - bisect_left(ages, edges[low]), sum(expected[low:high])
        score = late / (usual + TIMES * math.sqrt(usual) + math.ceil(SAMPLE / lives.total()))
        yield score if may_begin else min(score, _KEEPS), facts


def _counted_ages(evidence: Evidence) -> list[float]:
    """Return the ages in seconds of the late tasks that count towards `overdue`, in ascending order.

    Tasks that wait for a timer count only if many of them began since a task with this name last completed.
    """
    lives, waiters, now = evidence.lives, evidence.present.waiters, evidence.now
    timed = [each.age for each in waiters if each.has_timeout and not each.is_timer]
    timers = [each.age for each in waiters if each.is_timer]
    if lives.plans_timeouts or len(timed) < TIMES or lives.is_early(now - max(timed)):
        timed, timers = [], timers + timed
    completed_at = max([evidence.usual.until, *(each.ended for each in evidence.periods if each.completed)])
    timers = [age for age in timers if age < now - completed_at]
    endless = [each.age for each in waiters if not (each.has_timeout or each.is_timer)]
    return sorted(endless + timed + (timers if len(timers) >= ENOUGH else []))


def _still_alive(evidence: Evidence, youngest: float, oldest: float) -> float:
    """Estimate how many tasks aged between `youngest` and `oldest` seconds may normally still be alive.

    If lifetimes vary widely, the estimate allows for some that are longer than any seen so far.
    """
    usual = evidence.lives.usual
    median, slow = (max(usual.percentile(part) or 0.0, 1.0) for part in (0.5, 0.9))
    unseen = 1 / usual.total() if youngest < patience(slow * (slow / median) ** 2) else 0.0
    # Widen the range of ages. An arrival is dated only by the end of its period, and a task may have begun to
    # wait some time after it arrived.
    since, until = youngest - (HOUR if youngest > MINUTES_KEPT else WINDOW), oldest + WINDOW
    return sum(
        count * (usual.share_above((max(age - WINDOW, youngest) - WINDOW) / _LONGER_LIVES) + unseen)
        for age, count in evidence.present.arrivals
        if since < age < until
    )


_RULES: Final[dict[SymptomKind, Callable[[Evidence], Iterator[_Scored]]]] = {
    "failing": _failing, "stuck": _stuck, "growing": _growing, "slower": _slower, "overdue": _overdue,
}  # fmt: skip


# --- what is kept from one recording to the next ------------------------------------------------------------


UNTIL: Final = "recording.until"
"""The key in `dura_meta` that holds the end time of the latest recording."""

_FACTS: Final[dict[str, type]] = {
    **dict.fromkeys(("kind", "behind"), str),
    **dict.fromkeys(("tasks", "growth", "failed", "completed"), int),
    **dict.fromkeys(("seconds", "usual_seconds", "better_since"), float),
    **dict.fromkeys(("capped", "for_good", "fading"), bool),
}
"""The fields of a stored symptom, with their types."""


class Judgement(NamedTuple):
    """The stored health state of one task name. The defaults describe a name that was never recorded."""

    live: int = 0
    """The number of live tasks with this name, according to the recorded arrivals and ends."""
    usual: Usual = Usual()
    learn_at: float = 0.0
    """The Unix time at which `usual` is next recomputed."""
    symptoms: Mapping[SymptomKind, Held] = {}
    lives: Lives = Lives()

    def stored(self) -> str:
        """Return this judgement as the JSON text that is stored."""
        held = [asdict(each.symptom) | {"better_since": each.better_since} for each in self.symptoms.values()]
        parts = {"usual": self.usual._asdict(), "symptoms": held, "lives": self.lives._asdict()}
        return json.dumps(self._asdict() | parts, default=to_text)


def recorded_until(tx: ReadTransaction) -> datetime | None:
    """Return the time up to which pools have recorded statistics, or None if they never have."""
    row = tx.first("SELECT value FROM dura_meta WHERE key = ?", (UNTIL,))
    return moment_of(json_of(row[0])) if row else None


def judgements(tx: ReadTransaction, *, unwell_only: bool = False) -> dict[str, Judgement]:
    """Return the stored judgements by task name. A damaged judgement is replaced with an empty one.

    With `unwell_only`, the names without symptoms are left out.
    """
    sql = "SELECT task_name, value FROM dura_health WHERE has_symptoms >= ?"
    found = {}
    for name, value in tx.rows(sql, (int(unwell_only),)):
        try:
            found[str(name)] = _judgement(str(name), value)
        except raised_by_dura(*UNREADABLE):
            found[str(name)] = Judgement()
    return found


@lru_cache(256)
def _judgement(name: str, text: str) -> Judgement:
    """Parse a stored judgement.

    The result is cached, because the unchanged judgements of idle names are read again every minute. Callers
    must therefore not modify the result or its parts.
    """
    stored = json.loads(text)
    usual: dict[str, Any] = {
        field: [float(value[place]) for place in range(len(PARTS) if value else 0)]
        if isinstance(default, tuple)
        else type(default)(value)
        for field, default in Usual._field_defaults.items()
        for value in [stored["usual"][field]]
    }
    held = {each.symptom.kind: each for each in (_held(name, each) for each in stored["symptoms"])}
    lives = _lives(stored["lives"])
    return Judgement(int(stored["live"]), Usual(**usual), float(stored["learn_at"]), held, lives)


def _lives(stored: Any) -> Lives:
    late_on, known_at = [*map(float, stored["late_on"])], float(stored["known_at"])
    return Lives(durations_of(stored["usual"]), late_on, known_at, bool(stored["plans_timeouts"]))


def _held(name: str, stored: Any) -> Held:
    if stored["kind"] not in get_args(SymptomKind) or stored["behind"] not in get_args(Behind):
        raise ValueError("not a symptom")
    facts: dict[str, Any] = {
        field: kind(stored[field]) for field, kind in _FACTS.items() if stored[field] is not None
    }
    better = facts.pop("better_since", None)
    return Held(Symptom(name=name, since=moment_of(stored["since"]), **facts), better)
