"""A parent is woken by the last thing that it waits for, and leaves no child behind when it is cancelled, in any order of the threads."""

from collections.abc import Callable, Iterator
from functools import partial

import pytest

from dura import StoreBusy
from simulations.interleavings.seeding import seeds
from simulations.interleavings.stage import Stage, exceptions
from simulations.reference_model.families import PARTS, POLL_SECONDS, QUESTIONS, Program
from support.stores.stores import Address

pytestmark = [pytest.mark.core, pytest.mark.search, pytest.mark.server]


@pytest.fixture
def stage(path: Address, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    monkeypatch.setattr("dura.app.calls.map_children.BATCH", 1)
    stage = Stage(path, monkeypatch, largest_batch=64)
    yield stage
    stage.end()


def plays(stage: Stage) -> Iterator[tuple[int, Program, Program]]:
    """For some of the seeds: an empty store, and the program in two processes."""
    for seed in seeds(stage)[::4]:
        stage.clear()
        yield seed, Program(stage.engines[0]), Program(stage.engines[1])


def meet(stage: Stage, seed: int, *calls: Callable[[], object]) -> None:
    errors: list[Exception] = []
    refused: list[Callable[[], object]] = []

    def play(call: Callable[[], object]) -> None:
        try:
            call()
        except StoreBusy:
            refused.append(call)
        except Exception as error:  # noqa: BLE001 - reported on the test's thread
            errors.append(error)

    stage.play([partial(play, call) for call in calls], str(seed))
    found = errors, stage.scheduler.stuck, exceptions(stage.other)
    assert found == ([], None, []), f"seed {seed}\n{stage.scheduler.told()}"
    # Some seeds let a write wait for too long. Then its run goes on after a pause, or when its lease has expired.
    if any(where == "has waited too long" for _, where in stage.scheduler.log):
        stage.clock.advance(3600)
    for call in refused:
        call()


def keep_working(program: Program) -> None:
    for _ in range(30):
        program.work("parts")


@pytest.mark.parametrize("gathers", [False, True])
def test_no_wake_is_lost_while_a_parent_parks(stage: Stage, gathers: bool) -> None:
    for seed, one, other in plays(stage):
        task_id = one.parent.spawn(gathers).task_id
        run_parent = partial(one.work, "parents")
        meet(stage, seed, run_parent, partial(keep_working, one), partial(keep_working, other))
        run_parent()
        one.work("parts", PARTS)
        run_parent()
        meet(
            stage,
            seed,
            partial(one.answer, task_id, "legal"),
            partial(other.answer, task_id, "finance"),
            run_parent,
        )
        run_parent()
        one.is_built = True
        stage.clock.advance(POLL_SECONDS)
        run_parent()
        assert one.lives == [list(range(PARTS))], seed


@pytest.mark.parametrize("during", ["map", "gather", "poll", "restart"])
def test_a_parent_that_is_cancelled_meanwhile_ends_with_all_children(stage: Stage, during: str) -> None:
    def cancel(program: Program, task_id: str, pauses: int) -> None:
        for _ in range(pauses):
            stage.scheduler.give_way("hesitates")
        program.engine.cancel_task(task_id)

    for seed, one, other in plays(stage):
        if during in ("map", "gather"):
            task_id = one.parent.spawn(during == "gather").task_id
        else:
            task_id, one.is_built = one.asking(), during == "restart"
            for step in QUESTIONS:
                one.answer(task_id, step)
        meet(stage, seed, partial(one.work, "parents", 2), partial(cancel, other, task_id, seed % 80))
        one.work("parents")
        assert one.engine.get_task(task_id).state == "cancelled", seed
        assert stage.other.execute("SELECT task_id FROM tasks WHERE terminal_at IS NULL").fetchall() == [], (
            seed
        )
