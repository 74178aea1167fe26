"""Runs a workload's twin and its changes from one history, and scores the monitor's alarms against the judge."""

import shutil
import sqlite3
import tempfile
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from dura.monitor import Monitor
from dura.presentation.cells import plain
from dura.presentation.problems.verdict import alarms, problems, with_verdict
from dura.records import Want
from health.changes import UNCHANGED, Change, changes_of
from health.judge import HARMFUL, HARMLESS, Judgement, judge
from health.simulation import Simulation
from health.workloads import HOUR, MINUTE, Workload, generate

_LOOK_EVERY = 5 * MINUTE
_LOOK_AT_HISTORY_EVERY = 55 * MINUTE
"""After the store's first hour."""


@dataclass(frozen=True, kw_only=True)
class Case:
    workload: Workload
    change: Change
    judgement: Judgement
    looks: dict[int, list]
    """The alarms at each look, by its time. Only the twin has looks before the change."""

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
    def mistake(self):
        mistakes = {"MISSED": self.is_missed, "FALSE ALARM": self.is_false_alarm, "FLAPS": self.flaps}
        return next((name for name, applies in mistakes.items() if applies), None)

    def __str__(self):
        heading = f"{self.mistake or 'ok'} seed {self.workload.seed}: {self.change}"
        tasks = f"{self.judgement.outcome}: {self.judgement}"
        return " | ".join((heading, str(self.workload), tasks, self._alarms() or "no alarm"))

    def _alarms(self):
        """For each kind, when it showed in minutes from the change, and its first text."""
        spans, texts, before = {}, {}, set()
        for at, found in self.looks.items():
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

    def add(self, case):
        self.harmful += case.judgement.outcome == HARMFUL
        self.healthy += case.judgement.outcome == HARMLESS
        self.undecided += case.judgement.outcome not in (HARMFUL, HARMLESS)
        self.missed += case.is_missed
        self.flapping += case.flaps
        self.false_alarms += case.is_false_alarm

    def __str__(self):
        return (
            f"{self.missed} of {self.harmful} harmful changes missed, {self.flapping} flap; "
            f"{self.false_alarms} of {self.healthy} healthy stores alarm; {self.undecided} undecided"
        )


def cases_of(seed, folder=None, *, only="", with_looks=True, keep=None):
    """Yield the twin of a workload, and then its changes.

    Args:
        seed: Chooses the workload and the changes.
        folder: Where to put the temporary files.
        only: Leaves out the changes whose descriptions do not contain this text.
        with_looks: False does not ask for the verdict.
        keep: A folder that gets a copy of each store at its end.
    """
    workload = generate(seed)
    with tempfile.TemporaryDirectory(dir=folder) as temporary:
        # A pool is registered for one file in one folder, so all cases use the same path in turn.
        path, saved = Path(temporary, "store.db"), Path(temporary, "history.db")
        with closing(Simulation(path, workload)) as history:
            try:
                early = _watch(history, path, _looks_at_history(workload) if with_looks else ())
                history.run_until(workload.change_at)
                _copy(path, saved)
                history.close()
                twin = None
                for change in [UNCHANGED, *(each for each in changes_of(workload) if only in str(each))]:
                    _restore(saved, path)
                    world, looks = _run(path, workload, history, change, with_looks)
                    if change is UNCHANGED:
                        twin, looks = world, early | looks
                    if keep:
                        _copy(path, Path(keep, f"{seed}-{change.kind.replace(' ', '-')}.db"))
                    judgement = judge(world, twin, workload.change_at + change.judged_after)
                    yield Case(workload=workload, change=change, judgement=judgement, looks=looks)
            finally:
                history.pools.kill()


def _looks_at_history(workload):
    first_hour = range(_LOOK_EVERY, min(HOUR, workload.change_at), _LOOK_EVERY)
    return [*first_hour, *range(HOUR, workload.change_at, _LOOK_AT_HISTORY_EVERY)]


def _run(path, workload, history, change, with_looks):
    with closing(Simulation(path, workload, history.world.copy(), history.pools)) as simulation:
        simulation.apply(change)
        every = _LOOK_AT_HISTORY_EVERY if workload.is_long else _LOOK_EVERY
        times = range(workload.change_at + every, workload.end_at + 1, every)
        looks = _watch(simulation, path, times if with_looks else ())
        simulation.run_until(workload.end_at)
        return simulation.world, looks


def _watch(simulation, path, times):
    looks = {}
    with Monitor(path, clock=simulation.clock) as monitor:
        for at in times:
            simulation.run_until(at)
            looks[at] = list(alarms(problems(monitor.snapshot(with_verdict(Want())), simulation.clock())))
    return looks


def _copy(path, to):
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(to)) as target:
        source.backup(target)


def _restore(saved, path):
    for file in path.parent.glob(f"{path.name}*"):
        file.unlink()
    shutil.copyfile(saved, path)
