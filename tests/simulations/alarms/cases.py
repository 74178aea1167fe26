"""Runs a workload's twin and its changes from one history, and scores the monitor's alarms against the judge.

A change whose alarms have advice runs a second time, with an operator who follows it.
"""

import math
import shutil
import sqlite3
import tempfile
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.records import Want
from simulations.alarms.advice import can_follow, follow
from simulations.alarms.changes import UNCHANGED, Change, changes_of, changes_of_first_day
from simulations.alarms.oracle import HARMFUL, HARMLESS, Judgement, judge, judge_advice, recovered_at
from simulations.alarms.simulation import Simulation
from simulations.alarms.workloads import HOUR, MINUTE, Workload, first_day, generate

_LOOK_EVERY = 5 * MINUTE
_LOOK_AT_HISTORY_EVERY = 55 * MINUTE
"""After the store's first hour."""
_LOOK_AT_GAP_EVERY = 15
"""While no pool runs during a deploy or a cold start, and just afterwards."""
_OPERATOR_STAYS = 45 * MINUTE
_LONGEST_AFTER_RECOVERY = 30 * MINUTE


@dataclass(frozen=True, kw_only=True)
class Sequel:
    """What happens if an operator follows the advice."""

    judgement: Judgement
    recovered_at: float
    looks: dict[int, list]


@dataclass(frozen=True, kw_only=True)
class Case:
    workload: Workload
    change: Change
    judgement: Judgement
    looks: dict[int, list]
    """The alarms at each look, by its time. Only the twin has looks before the change."""
    sequel: Sequel | None
    """None if no alarm had advice that can be followed."""

    @property
    def is_missed(self):
        since = self.workload.change_at + self.change.alarm_after
        has_alarmed = any(found for at, found in self.looks.items() if at >= since)
        return self.judgement.outcome == HARMFUL and not has_alarmed

    @property
    def is_false_alarm(self):
        return self.judgement.outcome == HARMLESS and any(self.looks.values())

    @property
    def flaps(self):
        """Whether one alarm, or alarming as such, begins three times during a lasting harm."""
        keys = [{alarm.key for alarm in found} | {None} if found else set() for found in self.looks.values()]
        beginnings = Counter(key for before, now in pairwise([set(), *keys]) for key in now - before)
        is_lasting_harm = self.judgement.outcome == HARMFUL and self.change.is_lasting
        return is_lasting_harm and max(beginnings.values(), default=0) >= 3

    @property
    def has_harmful_advice(self):
        return self.sequel is not None and self.sequel.judgement.outcome == HARMFUL

    @property
    def lingers(self):
        """Whether there is still an alarm more than half an hour after the store has recovered."""
        return self.sequel is not None and any(
            found and at > self.sequel.recovered_at + _LONGEST_AFTER_RECOVERY
            for at, found in self.sequel.looks.items()
        )

    @property
    def mistake(self):
        mistakes = {
            "MISSED": self.is_missed,
            "FALSE ALARM": self.is_false_alarm,
            "FLAPS": self.flaps,
            "HARMFUL ADVICE": self.has_harmful_advice,
            "LINGERS": self.lingers,
        }
        return ", ".join(name for name, applies in mistakes.items() if applies)

    def __str__(self):
        heading = f"{self.mistake or 'ok'} seed {self.workload.seed}: {self.change}"
        tasks = f"{self.judgement.outcome}: {self.judgement}"
        parts = [heading, str(self.workload), tasks, self._alarms(self.looks) or "no alarm"]
        if self.sequel:
            advice = dict.fromkeys(alarm.advice for found in self.sequel.looks.values() for alarm in found)
            parts.append(f"advised to {' / '.join(advice)}: {self.sequel.judgement}")
            parts.append(self._alarms(self.sequel.looks))
        return " | ".join(parts)

    def _alarms(self, looks):
        """For each kind, when it showed in minutes from the change, and its first text."""
        spans, texts, before = {}, {}, set()
        for at, found in looks.items():
            minute = (at - self.workload.change_at) // MINUTE
            kinds = {alarm.kind: alarm for alarm in reversed(found)}
            for kind, alarm in kinds.items():
                texts.setdefault(kind, f"{alarm.severity}: {plain(alarm.text)}")
                if kind in before:
                    spans[kind][-1][1] = minute
                else:
                    spans.setdefault(kind, []).append([minute, minute])
            before = set(kinds)
        return "; ".join(
            f"{kind} at {','.join(f'{first}..{last}' for first, last in spans[kind])}m ({text})"
            for kind, text in texts.items()
        )


@dataclass
class Score:
    harmful: int = 0
    missed: int = 0
    flapping: int = 0
    healthy: int = 0
    false_alarms: int = 0
    undecided: int = 0
    advised: int = 0
    harmful_advice: int = 0
    lingering: int = 0

    def add(self, case):
        self.harmful += case.judgement.outcome == HARMFUL
        self.healthy += case.judgement.outcome == HARMLESS
        self.undecided += case.judgement.outcome not in (HARMFUL, HARMLESS)
        self.missed += case.is_missed
        self.flapping += case.flaps
        self.false_alarms += case.is_false_alarm
        self.advised += case.sequel is not None
        self.harmful_advice += case.has_harmful_advice
        self.lingering += case.lingers

    def __str__(self):
        return (
            f"{self.missed} of {self.harmful} harmful changes missed, {self.flapping} flap; "
            f"{self.false_alarms} of {self.healthy} healthy stores alarm; {self.undecided} undecided; "
            f"advice harms in {self.harmful_advice} of {self.advised} cases, "
            f"and an alarm outlasts the repair in {self.lingering}"
        )


def cases_of(seed, folder=None, *, only="", with_looks=True, keep=None):
    """Yield the twin of a workload and its changes, and then the same for a store on its first day.

    Args:
        seed: Chooses the workload and the changes.
        folder: Where to put the temporary files.
        only: Leaves out the changes whose descriptions do not contain this text.
        with_looks: False does not ask for the verdict.
        keep: A folder that gets a copy of each store at its end.
    """
    usual, new = generate(seed), first_day(seed)
    options = {"folder": folder, "with_looks": with_looks, "keep": keep}
    yield from _cases(
        usual, [UNCHANGED, *(each for each in changes_of(usual) if only in str(each))], **options
    )
    twin, *changes = changes_of_first_day(new)
    if (changes := [each for each in changes if only in str(each)]) or only in str(twin):
        yield from _cases(new, [twin, *changes], **options)


def _cases(workload, changes, *, folder, with_looks, keep):
    """Run each change from the workload's history. The first change is the twin of the others."""
    with tempfile.TemporaryDirectory(dir=folder) as temporary:
        # A pool is registered for one file in one folder, so all cases use the same path in turn.
        path, saved = Path(temporary, "store.db"), Path(temporary, "history.db")
        with closing(Simulation(path, workload)) as history:
            early = _watch(history, path, _looks_at_history(workload) if with_looks else ())
            history.run_until(workload.change_at)
            _copy(path, saved)
            history.engine.close()

            def begin(change):
                _restore(saved, path)
                simulation = Simulation(path, workload, history)
                simulation.apply(change)
                return closing(simulation)

            twin = None
            for change in changes:
                with begin(change) as simulation:
                    looks = _watch(simulation, path, _looks_at_change(workload, change) if with_looks else ())
                    # The alarm about missing pools has to come soon, but their harm may take long to show.
                    simulation.run_until(
                        workload.end_at if change.gap == math.inf else _end(workload, change)
                    )
                world, sequel = simulation.world, None
                twin = twin or world
                if keep:
                    _copy(path, Path(keep, f"{workload.seed}-{change.kind.replace(' ', '-')}.db"))
                if times := _looks_of_operator(workload, looks):
                    with begin(change) as advised:
                        seen = _watch(advised, path, times, follows_advice=True)
                    sequel = Sequel(
                        judgement=judge_advice(advised.world, world, workload.change_at),
                        # The tasks that a change adds are not judged, so nobody knows when they have recovered.
                        recovered_at=math.inf if change.added else recovered_at(advised.world, twin),
                        looks=seen,
                    )
                yield Case(
                    workload=workload,
                    change=change,
                    judgement=judge(world, twin, workload.change_at + change.judged_after),
                    looks=early | looks if world is twin else looks,
                    sequel=sequel,
                )


def _looks_at_history(workload):
    first_hour = range(_LOOK_EVERY, min(HOUR, workload.change_at), _LOOK_EVERY)
    return [*first_hour, *range(HOUR, workload.change_at, _LOOK_AT_HISTORY_EVERY)]


def _looks_at_change(workload, change):
    every = _LOOK_AT_HISTORY_EVERY if workload.is_long else _LOOK_EVERY
    times = set(range(workload.change_at + every, _end(workload, change) + 1, every))
    if change.gap:
        stop = workload.change_at + math.ceil(change.stop_after or 0)
        times.update(range(stop + 1, stop + min(change.gap, 2 * MINUTE) + MINUTE, _LOOK_AT_GAP_EVERY))
    return sorted(times)


def _end(workload, change):
    return round(min(workload.end_at, workload.change_at + change.watched_for))


def _looks_of_operator(workload, looks):
    """From the first advice that can be followed, for long enough to see whether it helps or harms."""
    first = next((at for at, found in looks.items() if any(map(can_follow, found))), None)
    if first is None:
        return ()
    length = max(_OPERATOR_STAYS, 3 * round(max(job.seconds for job in workload.jobs)) + 2 * _LOOK_EVERY)
    return range(first, min(first + length, workload.end_at) + 1, _LOOK_EVERY)


def _watch(simulation, path, times, *, follows_advice=False):
    looks = {}
    with Monitor(path, clock=simulation.clock) as monitor:
        for at in times:
            simulation.run_until(at)
            looks[at] = list(alarms(problems(monitor.snapshot(with_verdict(Want())), simulation.clock())))
            if follows_advice:
                follow(looks[at], simulation)
    return looks


def _copy(path, to):
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(to)) as target:
        source.backup(target)


def _restore(saved, path):
    for file in path.parent.glob(f"{path.name}*"):
        file.unlink()
    shutil.copyfile(saved, path)
