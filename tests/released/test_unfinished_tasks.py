"""Today's code finishes the tasks that a release has begun, and repeats nothing that the release has recorded."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from dura import DurableEngine, Finding
from released import handlers
from released.cases import CASES
from released.dumps import restore
from released.program import act, application, work
from released.world import HOUR, VALUE, World
from support.stores import Address

if TYPE_CHECKING:
    from postgres.server import LocalServer


@dataclass(frozen=True)
class Finished:
    engine: DurableEngine
    recorded: World
    world: World
    findings: tuple[Finding, ...]
    """Right after the upgrade."""
    early_states: dict[str, str]
    """After half an hour."""


def finish(store: str, address: Address) -> Iterator[Finished]:
    restore(store, address)
    world = World.load(store)
    with closing(DurableEngine(address, clock=world.now, synchronous="NORMAL")) as engine:
        findings = engine.check()
        app = application(engine, world, CASES) if "nightly" in world.ledger else None

        def work_at(*minutes: int) -> None:
            for minute in minutes:
                world.seconds = minute * 60
                handlers.work(engine, world)
                if app:
                    work(app, lambda: world.seconds < 24 * HOUR or len(world.ledger["nightly"]) > 2)

        work_at(5)
        engine.emit_event(event_name="proceed", payload=VALUE)
        for case in ("failed", "cancelled"):
            engine.requeue_task(world.ids[case])
        if app:
            act(app, world, CASES, "go")
        work_at(5, 10, 20, 30)
        early_states = {case: engine.get_task(task_id).state for case, task_id in world.ids.items()}
        work_at(61, 70, 140, 24 * 60)
        yield Finished(engine, World.load(store), world, findings, early_states)


@pytest.fixture(scope="module")
def of_f67ff24(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Finished]:
    yield from finish("store-f67ff24", tmp_path_factory.mktemp("released") / "store.db")


@pytest.fixture(scope="module")
def of_11dd368(tmp_path_factory: pytest.TempPathFactory, server: LocalServer | None) -> Iterator[Finished]:
    if server is None:
        yield from finish("store-11dd368", tmp_path_factory.mktemp("released") / "store.db")
    else:
        yield from finish("store-11dd368-postgres", server.new_address())


@pytest.fixture(params=[pytest.param("f67ff24", marks=pytest.mark.sqlite), "11dd368"])
def finished(request: pytest.FixtureRequest, server: LocalServer | None) -> Finished:
    found: Finished = request.getfixturevalue(f"of_{request.param}")
    return found


def test_store_is_sound_after_the_upgrade_and_when_all_tasks_have_ended(finished: Finished) -> None:
    assert finished.findings == finished.engine.check() == ()
    assert set(finished.engine.task_counts_by_state()) <= {"completed", "failed", "cancelled"}


def test_handlers_finish_and_run_each_step_once(finished: Finished) -> None:
    for case, received in handlers.RECEIVED.items():
        assert finished.engine.get_task(finished.world.ids[case]).result == [VALUE, received], case
        assert finished.world.ledger[case] == ["first", "last"], case


def test_handlers_keep_their_due_times(finished: Finished) -> None:
    sleeping = {case for case in handlers.RECEIVED if finished.early_states[case] == "sleeping"}
    assert sleeping == {"asleep", "retried", "delayed", "timing out", "timed out"}


def test_keys_events_and_state_are_kept(finished: Finished) -> None:
    engine = finished.engine
    again = engine.spawn_task(name="handler", params="asleep", idempotency_key="asleep")
    assert again.task_id == finished.world.ids["asleep"]
    assert not engine.emit_event(event_name="wake up").first
    assert engine.get_state(namespace="shop", key="stock") == VALUE


@pytest.mark.parametrize("name", CASES)
def test_task_ends_as_if_there_had_been_no_upgrade(of_11dd368: Finished, name: str) -> None:
    case, task = CASES[name], of_11dd368.engine.get_task(of_11dd368.world.ids[name])
    before = of_11dd368.recorded.ledger.get(name, [])
    after = of_11dd368.world.ledger.get(name, [])[len(before) :]
    arranged = list if case.in_order else sorted

    assert arranged(before) == arranged(case.before.split())
    assert arranged(after) == arranged(case.after.split()), task
    assert task.state == case.state, task
    assert (task.failure_reason["type"] if task.state == "failed" else task.result) == case.result, task


@pytest.mark.parametrize("name", ["sleeping", "retry_after", "polling", "deadline"])
def test_task_keeps_its_due_time(of_11dd368: Finished, name: str) -> None:
    assert of_11dd368.early_states[name] == of_11dd368.early_states[f"async_{name}"] == "sleeping"


def test_schedule_goes_on_and_its_tasks_know_their_times(of_11dd368: Finished) -> None:
    expected = [f"{step} 2026-03-0{day} 00:00:00+00:00" for day in (1, 2) for step in ("begin", "end")]
    assert of_11dd368.recorded.ledger["nightly"] == expected[:1]
    assert of_11dd368.world.ledger["nightly"] == expected
