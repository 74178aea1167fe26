"""An operator who does what each alarm advises, and checks only what the advice says to check."""

import re

_MENDS_THE_CAUSE = re.compile(r"fix the cause|find the cause|what changed|the system log for")
_RESTARTS = re.compile(r"\brestart (its|the|their|any)\b|^restart that worker$")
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
    elif "dura stack" in alarm.advice and alarm.task_id:
        remedies.append(_restart_if_it_hangs)
    # No simulated task is what kills its process, and an operator who reads the log sees that.
    elif "cancel" in alarm.actions and alarm.task_id and "if it is the cause" not in alarm.advice:
        remedies.append(lambda simulation, alarm: simulation.cancel(alarm.task_id))
    elif "requeue" in alarm.actions:
        remedies.append(lambda simulation, _: simulation.requeue_failed())
    elif "wake" in alarm.actions:
        remedies.append(lambda simulation, alarm: simulation.wake(alarm.subject))
    return remedies


def _restart_if_it_hangs(simulation, alarm):
    """The stack shows whether a step is at work."""
    world = simulation.world
    if any(world.task_ids[label] == alarm.task_id for label in world.doomed):
        simulation.restart_worker_of(alarm.task_id)
        simulation.repair()
