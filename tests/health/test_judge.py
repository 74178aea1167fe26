"""The judge follows its definition, and the simulation agrees with its store."""

from contextlib import closing

import pytest

from health.changes import Change
from health.judge import HARMFUL, HARMLESS, UNDECIDED, judge
from health.simulation import Simulation, World
from health.workloads import HOUR, Arrival, Job, generate

pytestmark = [pytest.mark.core, pytest.mark.search]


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


@pytest.mark.parametrize("seed", [4, 7, 8])
def test_the_simulation_counts_the_same_outcomes_as_the_store(tmp_path, seed):
    workload = generate(seed)
    with closing(Simulation(tmp_path / "store.db", workload)) as simulation:
        try:
            simulation.apply(Change(kind="attempts fail", target="charge", failing_attempts=0.8))
            simulation.run_until(workload.end_at)
        finally:
            simulation.pools.kill()
        world, states = simulation.world, simulation.engine.task_counts_by_state()
        assert (states["completed"], states["failed"]) == (len(world.completed_at), len(world.failed))
        assert simulation.engine.check() == ()
