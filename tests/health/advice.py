"""An operator who does what each alarm advises, without second thoughts."""

import re

_MENDS_THE_CAUSE = re.compile(r"correct the cause|what changed|what ends")
_RESTARTS = re.compile(r"\brestart (its|the|their|those)\b")
_STARTS = re.compile(r"\bstart (a|more) workers?\b")


def can_follow(alarm):
    return bool(_remedies(alarm))


def follow(alarms, simulation):
    for alarm in alarms:
        for remedy in _remedies(alarm):
            remedy(simulation, alarm)


def _remedies(alarm):
    """What the operator does, in order. Of advice with an "or", the operator takes the first choice."""
    remedies = []
    # Nobody requeues tasks before the error that they have failed with is corrected.
    if _MENDS_THE_CAUSE.search(alarm.advice) or "requeue" in alarm.actions:
        remedies.append(lambda simulation, _: simulation.repair())
    if _STARTS.search(alarm.advice):
        remedies.append(lambda simulation, _: simulation.add_workers())
    elif _RESTARTS.search(alarm.advice) or "release" in alarm.actions:
        remedies.append(lambda simulation, alarm: simulation.restart_worker_of(alarm.task_id))
    elif "cancel" in alarm.actions and alarm.task_id:
        remedies.append(lambda simulation, alarm: simulation.cancel(alarm.task_id))
    elif "requeue" in alarm.actions:
        remedies.append(lambda simulation, _: simulation.requeue_failed())
    elif "wake" in alarm.actions:
        remedies.append(lambda simulation, alarm: simulation.wake(alarm.subject))
    return remedies
