"""The symptoms of one name: it fails, it is stuck, its line grows, it has become slower, or its tasks never end.

No rule knows a cause. Each compares the latest periods with the name's usual, and gives a score. A symptom begins at a score of 1, and
ends when the score has been below a half for five minutes, so that it does not flap.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import accumulate, combinations, dropwhile, pairwise, takewhile
from statistics import NormalDist
from typing import Any, Final, NamedTuple

from dura.records import Symptom
from dura.records.health import SymptomKind
from dura.states import State
from dura.store.queries.health.lives import Lives, patience
from dura.store.queries.health.measuring import Present
from dura.store.queries.health.usual import LINE, PARTS, SAMPLE, TIMES, WINDOW, Usual
from dura.store.upkeep.series import DAY, HOUR, MINUTE, MINUTES_KEPT, Durations, Period

ENOUGH: Final = 10
"""How many tasks are evidence."""

MOST_DURATIONS: Final = 100
"""How many of the latest durations the rules need, at least."""

_SLOWER_TIMES: Final = 2.5
"""A little less than `TIMES`, since the usual is that of the slowest hour."""

_FELT_SECONDS: Final = {"ran": 3.0, "took": 5.0}
"""Slowing by less is never a symptom."""

_FAILED_SHARE: Final = 0.05
"""A share of failed tasks that is never a symptom."""

_UNLIKELY: Final = 1e-4
"""Failures in a row, and long durations, are a symptom if chance explains them less often."""

_NORMAL: Final = NormalDist()

_WIDEST_SPREAD: Final = 2.0
"""Of the logarithms of durations. A wider one comes from two kinds of tasks, such as the hits and misses of a cache."""

_FIRST_FAILURE_SECONDS: Final = 45.0
"""How long a name that has never completed may fail. With the wait for the next recording, that is under two minutes."""

_CLEARED: Final = 0.5
_KEEPS: Final = 0.75
"""A score that keeps a symptom, but does not begin one."""

_FADING_SECONDS: Final = 300.0

_LONGER_LIVES: Final = 2.0
"""How many times as long as usual all lives may be without a symptom."""

_NO_LIVES: Final = Lives()


@dataclass(frozen=True, slots=True)
class Evidence:
    """All that is known of a name."""

    name: str
    periods: Sequence[Period]
    """The latest ones, the oldest first."""
    present: Present
    usual: Usual
    now: float
    window: float = WINDOW
    has_past: bool = True
    """If not, the periods are only those of the last window."""
    lives: Lives = _NO_LIVES
    owed_to_all: Mapping[float, int] | None = None
    """The work that was owed to all names together, by the ends of the periods of the last window."""

    def since(self, seconds: float) -> list[Period]:
        """The periods of the last seconds, the latest first."""
        return [*takewhile(lambda each: each.ended > self.now - seconds, reversed(self.periods))]


class _Comparison(NamedTuple):
    """A percentile of the latest durations, and the usual one that it is compared with."""

    tasks: int
    part: float
    usual_part: float
    minutes: int = 1
    """In how many periods these tasks must have completed. One burst makes many tasks wait, so waits need several."""
    times: float = 1.0
    """How much more than `_SLOWER_TIMES` it takes."""


_COMPARISONS: Final = {
    "ran": (
        _Comparison(5, 0.5, 0.9),
        _Comparison(ENOUGH, 0.5, 0.5, times=1.3),
        _Comparison(SAMPLE, 0.5, 0.5),
        _Comparison(SAMPLE, 0.9, 0.9),
        _Comparison(MOST_DURATIONS, 0.95, 0.95),
    ),
    "took": (
        _Comparison(5, 0.2, 0.95, minutes=5, times=TIMES),
        _Comparison(ENOUGH, 0.5, 0.95, minutes=5),
        _Comparison(SAMPLE, 0.5, 0.75, minutes=15),
        _Comparison(SAMPLE, 0.8, 0.9, minutes=15),
        _Comparison(MOST_DURATIONS, 0.9, 0.95, minutes=15),
    ),
}
"""A large change shows in few tasks. A small one, or one of few tasks, needs many."""


class Held(NamedTuple):
    """A symptom as it is kept from one recording to the next."""

    symptom: Symptom
    better_since: float | None = None


_Scored = tuple[float, dict[str, Any]]
"""A score, and the fields of its `Symptom`."""


def judge(evidence: Evidence, held: Mapping[SymptomKind, Held]) -> dict[SymptomKind, Held]:
    """The symptoms of a name, given those that the previous call has found."""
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


def needs_past(present: Present) -> bool:
    """Whether a name cannot be judged by its last window alone."""
    return present.failing is not None or present.owed.total() >= LINE or present.waited >= WINDOW


def _failing(evidence: Evidence) -> Iterator[_Scored]:
    """Tasks do nothing but fail, or far more attempts or children fail than usual."""
    present, usual, lately = evidence.present, evidence.usual, evidence.since(evidence.window)
    completed = sum(each.completed for each in lately)
    if (failing := present.failing) is not None:
        lasted = 0.0 if failing.since is None else evidence.now - failing.since.timestamp()
        facts: dict[str, Any] = {"tasks": failing.tasks, "seconds": lasted, "completed": completed}
        # Tasks that are parked have come further, although they have not completed.
        is_outage = failing.tasks > present.parked or failing.tasks >= ENOUGH * TIMES
        in_a_row = [*takewhile(lambda each: is_outage and not each.completed, reversed(evidence.periods))]
        if len(in_a_row) == len(evidence.periods) and not (
            usual.completed or present.states[State.COMPLETED]
        ):
            # A second attempt that is running may well succeed.
            yield lasted / _FIRST_FAILURE_SECONDS * bool(failing.seconds or present.owed), facts
        earlier = evidence.periods[: len(evidence.periods) - len(in_a_row)]
        retries = sum(each.failed_attempts for each in earlier) / max(
            sum(each.completed for each in earlier), 1
        )
        odds = max(usual.retries if usual.completed >= SAMPLE else retries, 1 / ENOUGH)
        surprise = sum(each.failed_attempts for each in in_a_row) * math.log(odds / (odds + 1), _UNLIKELY)
        usual_seconds = TIMES * max(usual.failing, *usual.ran, *usual.took[:1], 0.0)
        yield min(surprise, failing.seconds / (MINUTE + usual_seconds)), facts
        in_line = TIMES * _wait_in_line(evidence.since(lasted), failing.tasks)
        yield failing.seconds / (evidence.window + usual_seconds + in_line), facts
    yield from _retried(evidence)
    shares = {"completed": completed, "seconds": evidence.window}
    share = min(_FAILED_SHARE + TIMES * usual.failed, 0.5) if usual.completed >= SAMPLE else 0.5
    allowed = _beyond_chance(share * (present.absorbed + completed), TIMES)
    yield present.absorbed / allowed, shares | {"failed": present.absorbed, "for_good": True}


def _wait_in_line(periods: Sequence[Period], failing: int) -> float:
    """How long a retry has to wait behind the tasks that do not fail, by Little's law; 0 if none has completed."""
    completed = sum(each.completed for each in periods)
    waited = sum(max(each.owed - failing, 0) * (each.ended - each.began) for each in periods)
    return waited / completed if completed else 0.0


def _retried(evidence: Evidence) -> Iterator[_Scored]:
    """Far more attempts are retried than usual: in the last window, or since enough tasks have completed."""
    usual = evidence.usual
    if usual.completed < ENOUGH:
        return
    # The fewer tasks the usual rests on, the more retries it may have missed.
    odds = TIMES * usual.retries + max(1 / ENOUGH, TIMES / usual.completed)
    retried = completed = 0
    enough = [0, SAMPLE, MOST_DURATIONS]
    for each in evidence.since(min(evidence.now - usual.until, DAY)):
        retried, completed = retried + max(each.failed_attempts - each.failed, 0), completed + each.completed
        seconds = evidence.now - each.began
        if enough and completed >= enough[0] and seconds >= evidence.window:
            least = ENOUGH if enough.pop(0) == 0 else TIMES
            facts = {"failed": retried, "completed": completed, "seconds": seconds}
            yield retried / _beyond_chance(odds * (completed + 1), least), facts


def _beyond_chance(expected: float, least: float) -> float:
    return expected + 2 * math.sqrt(expected) + least


def _stuck(evidence: Evidence) -> Iterator[_Scored]:
    """Some work in the line has waited far longer than usual, and the line does not shrink."""
    present, usual = evidence.present, evidence.usual
    if not present.owed.total():
        return
    allowed = patience(usual.waited) - WINDOW + evidence.window
    score = present.waited / allowed
    facts = present.line(present.waited_for) | {"seconds": present.waited}
    facts["completed"] = sum(each.completed for each in evidence.since(evidence.window))
    if score >= _CLEARED and not _drains(evidence):
        yield min(score, _KEEPS) if _shared_line_drains(evidence) else score, facts


def _shared_line_drains(evidence: Evidence) -> bool:
    """Whether the line of all names shrinks at its front. If new tasks wait behind that front, it must be gone within a window."""
    lately, owed_to_all = evidence.since(evidence.window), evidence.owed_to_all
    if not (lately and owed_to_all) or owed_to_all[lately[0].ended] >= max(owed_to_all.values()):
        return False
    line = takewhile(lambda each: each.owed, reversed(evidence.periods))
    if not any(each.arrived for each in lately) and any(each.owed >= LINE for each in line):
        return True  # The rest of a batch may wait for its turn.
    others = [owed_to_all[each.ended] - each.owed for each in lately]
    return max(others) - others[0] > max(others[0], lately[0].owed)


def _drains(evidence: Evidence) -> bool:
    """Whether the line has become shorter in the last window. A line of long tasks gets the time that several of them need."""
    line = [*takewhile(lambda each: each.owed, reversed(evidence.periods))]
    moved = [*dropwhile(lambda each: not (each.completed or each.running), line)]
    if not moved:
        return False
    completed = sum(each.completed for each in moved)
    if not completed and evidence.present.waited_for != "message":
        return moved[0] is line[0]  # Its first tasks are still running.
    seconds = evidence.window + TIMES * (moved[0].ended - moved[-1].began) / max(completed, 1)
    lately = [each.owed for each in line if each.ended > evidence.now - seconds]
    # A line that only goes up and down is seldom shorter than in all of the older half of that time.
    before = [each.owed for each in line[len(lately) // 2 : len(lately) + 1]]
    peak = max(lately, default=0)
    is_new = len(line) <= 2 * len(lately)
    return line[0].owed < (peak if is_new else max(min(before), _KEEPS * peak))


def _growing(evidence: Evidence) -> Iterator[_Scored]:
    """The lowest length of the line has risen over three windows, beyond its usual peak, and takes over a minute to work off."""
    present, window = evidence.present, evidence.window
    per_minute = sum(each.completed for each in evidence.since(window)) * MINUTE / window
    long_line = max(_long_line(evidence.usual), per_minute)
    if present.owed.total() < _CLEARED * long_line:
        return
    if present.line()["behind"] == "worker" and present.waited < _FELT_SECONDS["took"]:
        return  # Tasks that poll in step with the recorder are all due at this moment, and none of them has waited.
    # Work that comes in bursts shrinks after each. It only recovers if it gets below its length before the latest one.
    lengths = [each.owed for each in reversed(evidence.periods)]
    before_burst = next((before for after, before in pairwise(lengths) if after >= before + LINE), 0)
    shrinks = _shrinks(evidence, window) and not _CLEARED * long_line <= before_burst <= present.owed.total()
    for width in (window, window * HOUR / WINDOW):
        first, second, third = (min(lengths) for lengths in _lengths(evidence, width, 3))
        owed = present.owed.total()
        facts = present.line()
        facts |= {"seconds": 3 * width, "growth": min(max(owed - first, 0), facts["tasks"])}
        score = 0.0 if shrinks else min(third, owed) / long_line
        is_fed = any(each.arrived for each in evidence.since(width)) or facts["behind"] == "message"
        # An idle minute has no period, so the second window may lack those in which the line was empty.
        has_risen = first < second < third and _has_lasted(evidence, 2 * width)
        yield score if has_risen and is_fed else min(score, _KEEPS), facts


def _has_lasted(evidence: Evidence, seconds: float) -> bool:
    """Whether there are periods for all of the last seconds, but for less than a minute."""
    recorded = sum(each.ended - max(each.began, evidence.now - seconds) for each in evidence.since(seconds))
    return recorded > seconds - MINUTE


def _lengths(evidence: Evidence, width: float, count: int) -> list[list[int]]:
    """The lengths of the line in each of the latest windows, the oldest window first."""
    windows: list[list[int]] = [[] for _ in range(count)]
    for each in evidence.since(width * count):
        windows[min(max(int((evidence.now - each.ended) // width), 0), count - 1)].append(each.owed)
    return [lengths or [0] for lengths in reversed(windows)]


def _shrinks(evidence: Evidence, width: float) -> bool:
    """Whether the line is shorter than at any time in the window before the latest: clearly, or for a whole window."""
    before, latest = _lengths(evidence, width, 2)
    return max(latest) < min(before) or latest[0] < _KEEPS * min(before)


def _is_catching_up(periods: Sequence[Period], evidence: Evidence) -> bool:
    """Whether tasks have waited because of a batch or a standstill, whose line shrinks or has gone. The latest period comes first."""
    usual = evidence.usual
    was_held_up = any(
        each.most_arrived >= TIMES / 2 * usual.most_arrived + ENOUGH
        or each.waited_seconds >= patience(usual.waited)
        for each in periods
    )
    has_gone = periods[0].owed <= min(usual.owed + LINE, _KEEPS * max(each.owed for each in periods))
    return was_held_up and (has_gone or _drains(evidence))


def _long_line(usual: Usual) -> float:
    return max(TIMES / 2 * usual.owed, usual.owed + usual.most_arrived) + LINE


def _slower(evidence: Evidence) -> Iterator[_Scored]:
    """Tasks run several times as long as in a usual day's slowest hour, or take that long with their waits for workers."""
    usual = evidence.usual
    if not evidence.has_past:
        return
    latest = evidence.since(min(evidence.now - usual.until, DAY))
    for field, comparisons in _COMPARISONS.items():
        limits, durations, count, minutes = getattr(usual, field), Durations(), 0, 0
        for each in comparisons if limits else ():
            while count < len(latest) and not (
                minutes >= each.minutes
                and durations.total() >= each.tasks
                and latest[count].ended <= evidence.now - evidence.window
            ):
                durations.add_all(sampled := getattr(latest[count], field))
                count, minutes = count + 1, minutes + bool(sampled)
            # A few earlier tasks show how long they run, but not how long they may have to wait.
            is_known = usual.completed >= (each.tasks / TIMES if field == "ran" else max(each.tasks, SAMPLE))
            # The slowest tasks can only be compared with enough earlier ones that were slow too.
            is_known &= each.part <= PARTS[0] or usual.completed * (1 - each.usual_part) >= ENOUGH
            if not is_known or minutes < each.minutes or durations.total() < each.tasks:
                continue
            limit = each.times * (_SLOWER_TIMES * limits[PARTS.index(each.usual_part)] + _FELT_SECONDS[field])
            # Nobody feels some more seconds in a task that waits for minutes anyway.
            limit = max(limit, min(usual.least_life, WINDOW) / 2)
            # Tasks wait together, so that their waits are less evidence than their number. Each usual burst counts once.
            together, burst = (1, 1) if field == "ran" else (TIMES, max(usual.most_arrived, 1))
            limit = max(limit, _by_chance(limits, durations.total() / together, usual.completed, burst))
            # Half of the limit is hardly slower than usual, so the symptom has to end before that.
            score = 2 * (durations.percentile(each.part) or 0.0) / limit - 1
            shown = PARTS[0] if each.part <= PARTS[0] else each.usual_part
            facts = {"seconds": durations.percentile(shown), "usual_seconds": limits[PARTS.index(shown)]}
            if field == "ran":
                yield score, facts
                continue
            in_line = [*latest[:count], *takewhile(lambda period: period.owed, latest[count:])]
            if score >= _CLEARED and not _is_catching_up(in_line, evidence):
                # Waits are only named if the time to run does not explain it.
                yield min(score, 1.0), facts | {"behind": "worker"}


def _by_chance(percentiles: Sequence[float], latest: float, earlier: int, burst: int) -> float:
    """How high the median of some latest durations can be by chance, if the logarithms of all are normally distributed."""
    median, slow = percentiles[0], percentiles[PARTS.index(0.9)]
    spread = math.log(slow / median) / _NORMAL.inv_cdf(0.9) if 0 < median < slow else 0.0
    # A few durations may be alike by chance too.
    spread = min(spread + 1 / (earlier - 1), _WIDEST_SPREAD)
    error = spread * math.sqrt(math.pi / 2 * (1 / latest + min(burst / earlier, 1)))
    return median * math.exp(-_NORMAL.inv_cdf(_UNLIKELY) * error)


def _overdue(evidence: Evidence) -> Iterator[_Scored]:
    """More tasks have reached some age than would if each usual life were twice as long."""
    present, lives = evidence.present, evidence.lives
    if not (ages := _counted_ages(evidence)):
        return
    # Each band of ages is twice as wide as the one before. Any run of bands may hold the tasks of an incident.
    first = lives.late_after()
    edges = [first * 2**number for number in range(int(math.log2(max(ages[-1] / first, 1))) + 2)]
    younger = [bisect_left(ages, edge) for edge in edges]
    expected = [0.0, *accumulate(_still_alive(evidence, *band) for band in pairwise(edges))]
    facts = {
        "seconds": ages[-1],
        "usual_seconds": lives.usual.percentile(0.5),
        "capped": present.has_more_waiters,
    }
    least = math.ceil(SAMPLE / lives.usual.total())
    timed_out = 0 if lives.plans_timeouts else lives.timed_out
    for low, high in combinations(range(len(edges)), 2):
        usual = expected[high] - expected[low]
        allowed = usual + TIMES * math.sqrt(usual) + least
        yield (younger[high] - younger[low] + timed_out) / allowed, facts | {"tasks": len(ages)}


def _counted_ages(evidence: Evidence) -> list[float]:
    """The ages of the late tasks, in ascending order. Timers count only if many have begun since the name last completed a task."""
    lives, waiters = evidence.lives, evidence.present.waiters
    timed = [each.age for each in waiters if each.has_timeout and not each.is_timer]
    timers = [each.age for each in waiters if each.is_timer]
    if (
        lives.plans_timeouts
        or len(timed) + lives.timed_out < TIMES
        or lives.is_early(evidence.now - max(timed, default=0))
    ):
        timed, timers = [], timers + timed
    timers = [age for age in timers if age < evidence.now - lives.completed_at]
    endless = [each.age for each in waiters if not (each.has_timeout or each.is_timer)]
    return sorted(endless + timed + (timers if len(timers) + lives.timed_out >= ENOUGH else []))


def _still_alive(evidence: Evidence, youngest: float, oldest: float) -> float:
    """How many tasks of these ages may be alive. A tail that is wide may also go on beyond the longest life that is known."""
    usual = evidence.lives.usual
    median, slow = (max(usual.percentile(part) or 0.0, 1.0) for part in (0.5, 0.9))
    unseen = 1 / usual.total() if youngest < patience(slow * (slow / median) ** 2) else 0.0
    # An arrival is known by the end of its period, and a task may have begun to wait some time after it.
    since, until = youngest - (HOUR if youngest > MINUTES_KEPT else WINDOW), oldest + WINDOW
    return sum(
        count * (usual.share_above((max(age - WINDOW, youngest) - WINDOW) / _LONGER_LIVES) + unseen)
        for age, count in evidence.present.arrivals
        if since < age < until
    )


_RULES: Final[dict[SymptomKind, Any]] = {
    "failing": _failing,
    "stuck": _stuck,
    "growing": _growing,
    "slower": _slower,
    "overdue": _overdue,
}
