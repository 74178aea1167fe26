"""Decides from the fate of the tasks whether a change did harm. It knows nothing about the monitor.

A task is hurt if it fails, or takes more than three times as long as its twin plus five seconds, whether or
not it has ended. Seconds in a line hurt nobody, but minutes do: the first two minutes that a task waits for a
worker, a key or a rate limit are not counted.

A change is harmful if a task is stuck for good, a tenth of the tasks of a name are hurt, or ten processes
have died. It is harmless if less than 1 % of the tasks of every name are hurt. Tasks that a change adds have
no twins, and are not judged.
"""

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
    """Compare two worlds at the same time, by the tasks that have arrived since the change."""
    fates = defaultdict(Counter)
    for label, arrival in twin.arrived.items():
        if arrival.at >= change_at and (fate := _fate(label, arrival.at, world, twin)):
            fates[arrival.job.name][fate] += 1
    hurt = max((1 - each["fine"] / each.total() for each in fates.values()), default=0)
    if round(hurt, 9) >= 0.1 or any(each["stuck"] for each in fates.values()) or world.deaths >= 10:
        outcome = HARMFUL
    elif round(hurt, 9) < 0.01 and not world.doomed:
        outcome = HARMLESS
    else:
        outcome = UNDECIDED
    return Judgement(outcome=outcome, fates=dict(fates))


def _fate(label, arrived_at, world, twin):
    """None if the simulation ended too early to tell."""
    if label in world.failed:
        return "failed"
    allowed = 3 * (twin.completed_at.get(label, twin.now) - arrived_at) + 5
    allowed += min(world.time_in_line(label), _HARMLESS_WAIT)
    if label in world.completed_at:
        return "late" if world.completed_at[label] - arrived_at > allowed else "fine"
    if world.now - arrived_at <= allowed:
        return None
    return "stuck" if label in world.doomed else "unfinished"
