"""The judge follows its definition, and the simulation agrees with its store."""

import math
from contextlib import closing

import pytest

from dura.monitor.problems.problem import Kind, Problem, Severity
from simulations.alarms.advice import follow
from simulations.alarms.changes import UNCHANGED, Change
from simulations.alarms.oracle import HARMFUL, HARMLESS, UNDECIDED, judge, judge_advice, recovered_at
from simulations.alarms.simulation import Simulation, World
from simulations.alarms.workloads import HOUR, MINUTE, Arrival, Job, first_day, generate

pytestmark = [pytest.mark.search, pytest.mark.slow]


def world_of_200_tasks():
    job = Job(name="job", seconds=10)
    arrived = {str(number): Arrival(label=str(number), job=job, at=0) for number in range(200)}
    return World(now=HOUR, arrived=arrived, completed_at=dict.fromkeys(arrived, 10))


@pytest.mark.parametrize(
    ("tasks", "seconds", "outcome"),
    [(200, 35, HARMLESS), (1, 36, HARMLESS), (2, 36, UNDECIDED), (19, 36, UNDECIDED), (20, 36, HARMFUL)],
)
def test_a_change_is_harmful_if_a_tenth_of_the_tasks_are_late(tasks, seconds, outcome):
    world = world_of_200_tasks()
    world.completed_at |= dict.fromkeys(map(str, range(tasks)), seconds)
    assert judge(world, world_of_200_tasks(), 0).outcome == outcome


@pytest.mark.parametrize(
    ("in_line", "running", "outcome"),
    [(14, 10, HARMLESS), (110, 35, HARMLESS), (180, 10, HARMFUL), (14, 36, HARMFUL)],
)
def test_seconds_in_a_line_are_no_harm_but_minutes_are(in_line, running, outcome):
    world = world_of_200_tasks()
    world.waited = dict.fromkeys(world.arrived, in_line)
    world.completed_at = dict.fromkeys(world.arrived, in_line + running)
    assert judge(world, world_of_200_tasks(), 0).outcome == outcome


def test_one_task_that_is_stuck_for_good_is_harmful():
    world = world_of_200_tasks()
    del world.completed_at["0"]
    assert judge(world, world_of_200_tasks(), 0).outcome == HARMLESS
    world.doomed.add("0")
    assert judge(world, world_of_200_tasks(), 0).outcome == HARMFUL


def test_advice_is_harmful_if_it_cancels_a_task_that_would_have_completed():
    advised, unattended = world_of_200_tasks(), world_of_200_tasks()
    del advised.completed_at["0"]
    advised.cancelled.add("0")
    assert judge_advice(advised, unattended, 0).outcome == HARMFUL
    del unattended.completed_at["0"]
    assert judge_advice(advised, unattended, 0).outcome == HARMLESS


def test_a_store_has_recovered_when_the_cause_is_repaired_and_the_hurt_tasks_have_ended():
    world, twin = world_of_200_tasks(), world_of_200_tasks()
    world.completed_at["0"] = 500
    assert recovered_at(world, twin) == math.inf
    world.repaired_at = 300
    assert recovered_at(world, twin) == 500
    world.failed.add("1")
    del world.completed_at["1"]
    assert recovered_at(world, twin) == math.inf


def first_day_with_restarts(path, workload, change, times):
    """At each of the times, an operator is advised to restart the worker of the import."""
    label = workload.arrivals[-1].label
    with closing(Simulation(path, workload)) as simulation:
        simulation.apply(change)
        for at in times:
            simulation.run_until(at)
            alarm = Problem(
                kind=Kind.HUNG,
                severity=Severity.WARNING,
                weight=0,
                key="hung",
                label="import",
                sentence="has hung",
                view="leases",
                task_id=simulation.world.task_ids[label],
                advice="restart its worker",
            )
            follow([alarm], simulation)
        simulation.run_until(workload.end_at)
        assert simulation.engine.check() == ()
        return simulation.world


@pytest.mark.parametrize(("steps", "outcome"), [(1, HARMFUL), (30, HARMLESS)])
def test_restarts_harm_an_import_that_cannot_finish_a_step_between_them(tmp_path, steps, outcome):
    workload = next(each for each in map(first_day, range(100)) if each.jobs[-1].steps == steps)
    times = range(10 * MINUTE, workload.end_at, 10 * MINUTE)
    unattended = first_day_with_restarts(tmp_path / "unattended.db", workload, UNCHANGED, ())
    advised = first_day_with_restarts(tmp_path / "advised.db", workload, UNCHANGED, times)
    assert judge_advice(advised, unattended, 0).outcome == outcome


def test_a_restart_cures_an_import_that_hangs(tmp_path):
    workload = next(each for each in map(first_day, range(100)) if each.jobs[-1].steps == 1)
    label = workload.arrivals[-1].label
    change = Change(kind="hangs", hangs=label)
    assert first_day_with_restarts(tmp_path / "unattended.db", workload, change, ()).doomed == {label}
    advised = first_day_with_restarts(tmp_path / "advised.db", workload, change, [10 * MINUTE])
    assert label in advised.completed_at


@pytest.mark.parametrize("seed", [4, 7, 8])
def test_the_simulation_counts_the_same_outcomes_as_the_store(tmp_path, seed):
    workload = generate(seed)
    with closing(Simulation(tmp_path / "store.db", workload)) as simulation:
        simulation.apply(Change(kind="attempts fail", target="charge", failing_attempts=0.8))
        simulation.run_until(workload.end_at)
        world, states = simulation.world, simulation.engine.task_counts_by_state()
        assert (states["completed"], states["failed"]) == (len(world.completed_at), len(world.failed))
        assert simulation.engine.check() == ()
