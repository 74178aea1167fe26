"""Decides from the fate of the tasks whether a change did harm. It knows nothing about the monitor.

A task is hurt if it fails, or takes more than three times as long as its twin plus five seconds, whether or
not it has ended. Seconds in a line hurt nobody, but minutes do: the first two minutes that a task waits for a
worker, a key or a rate limit are not counted.

A change is harmful if a task is stuck for good, a tenth of the tasks of a name are hurt, or ten processes
have died. It is harmless if less than 1 % of the tasks of every name are hurt. Tasks that a change adds have
no twins, and are not judged.

Advice is judged against the same change without an operator, by the tasks that complete there. It is harmful
if one of them is cancelled, or a tenth of those of a name are hurt.
"""

import math
from collections import Counter, defaultdict
from dataclasses import dataclass

HARMFUL, HARMLESS, UNDECIDED = "harmful", "harmless", "undecided"

_HARMLESS_WAIT = 120


@dataclass(frozen=True, kw_only=True)
class Judgement:
    outcome: str
    fates: dict[str, Counter]
    """For each name, how many tasks had which fate."""

    def __str__(self):
        return "; ".join(
            f"{name} " + ", ".join(f"{count} {fate}" for fate, count in sorted(fates.items()))
            for name, fates in sorted(self.fates.items())
        )


def judge(world, twin, change_at):
    """Compare two worlds by the tasks that have arrived since the change."""
    fates = _fates([label for label, each in twin.arrived.items() if each.at >= change_at], world, twin)
    hurt = _share_hurt(fates)
    if hurt >= 0.1 or any(each["stuck"] for each in fates.values()) or world.deaths >= 10:
        outcome = HARMFUL
    elif hurt < 0.01 and not world.doomed:
        outcome = HARMLESS
    else:
        outcome = UNDECIDED
    return Judgement(outcome=outcome, fates=fates)


def judge_advice(advised, unattended, change_at):
    """Compare a world in which an operator has followed the advice with one in which nobody has acted."""
    labels = [label for label, at in unattended.completed_at.items() if at >= change_at]
    fates = _fates(labels, advised, unattended)
    is_harmful = _share_hurt(fates) >= 0.1 or any(each["cancelled"] for each in fates.values())
    return Judgement(outcome=HARMFUL if is_harmful else HARMLESS, fates=fates)


def recovered_at(world, twin):
    """When the cause had been repaired and the last hurt task had ended. Infinite if that has not happened."""
    hurt = [label for label in twin.arrived if _fate(label, world, twin) not in ("fine", "cancelled", None)]
    return max([world.repaired_at, *(world.completed_at.get(label, math.inf) for label in hurt)])


def _fates(labels, world, twin):
    fates = defaultdict(Counter)
    for label in labels:
        if fate := _fate(label, world, twin):
            fates[twin.arrived[label].job.name][fate] += 1
    return dict(fates)


def _share_hurt(fates):
    """Of the name that has suffered most."""
    return round(max((1 - each["fine"] / each.total() for each in fates.values()), default=0), 9)


def _fate(label, world, twin):
    """None if the simulation ended too early to tell."""
    arrived_at = twin.arrived[label].at
    if label in world.cancelled:
        return "cancelled"
    if label in world.failed:
        return "failed"
    allowed = 3 * (twin.completed_at.get(label, twin.now) - arrived_at) + 5
    allowed += min(world.time_in_line(label), _HARMLESS_WAIT)
    if label in world.completed_at:
        return "late" if world.completed_at[label] - arrived_at > allowed else "fine"
    if world.now - arrived_at <= allowed:
        return None
    return "stuck" if label in world.doomed else "unfinished"
