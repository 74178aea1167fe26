"""Concurrent calls have the same result as if they had been made one after the other, in whatever order their steps are interleaved.

Each seed stands for one order, which the test's own scheduler chooses. `make soak` tries new ones.
A failing seed is printed with its schedule; DURA_TEST_SEEDS runs it alone.
"""

import pickle
import sys
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import pairwise, permutations
from random import Random
from typing import Any

import pytest

from dura import DurableEngine, EngineError, StoreBusy
from dura.store.claim_state import held_claim
from dura.store.scheduling import schedules
from simulations.interleavings import calls
from simulations.interleavings.call import Call, Reference
from simulations.interleavings.groups import GROUPS, Group
from simulations.interleavings.orders import Made, explained
from simulations.interleavings.seeding import seeds
from simulations.interleavings.stage import Stage, exceptions
from simulations.reference_model import laws
from simulations.reference_model.limits import Limits, spawn_limited
from simulations.reference_model.reading import read
from support.processes.scheduling import scheduled
from support.runner.searching import SOAK
from support.stores import claims
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.server]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    batches = {"batched": 64}
    if SOAK or not metafunc.config.getoption("--postgres"):
        batches["each alone"] = 0
    metafunc.parametrize("stage", list(batches.values()), ids=list(batches), indirect=True, scope="module")


@pytest.fixture(scope="module")
def stage(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, server: Any
) -> Iterator[Stage]:
    path = tmp_path_factory.mktemp("stage") / "store.db" if server is None else server.new_address()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dura.store.claims.claim_runs.token_step", lambda: 1)
        stage = Stage(path, patch, largest_batch=request.param)
        yield stage
        stage.end()


@pytest.mark.parametrize("name", GROUPS)
def test_calls_that_meet_end_as_if_they_had_come_one_after_the_other(
    stage: Stage, name: str, count: Count
) -> None:
    play = Play(stage, GROUPS[name])
    orders: set[int] = set()
    switches = 0
    for seed in seeds(stage):
        made = play.meet(f"{name} {seed}")
        try:
            play.judge(made)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{report(stage, name, seed, made)}") from error
        log = stage.scheduler.log
        orders.add(hash(tuple(log)))
        switches += sum(one[0] != next_one[0] for one, next_one in pairwise(log))
    assert stage.engines[0].check() == ()
    how = f"{len(orders)} different orders of {len(seeds(stage))} seeds, {switches} thread switches"
    count("random seeds", len(seeds(stage)))
    count("different orders of concurrent calls", len(orders))
    count("thread switches", switches)
    sys.stdout.write(f"{name}: {how}\n")


@pytest.mark.parametrize(
    "name", ["wait, emit, cancel and claim", "turns, cancel and spawn with idle workers"]
)
def test_a_seed_is_played_in_the_same_order_again(stage: Stage, name: str) -> None:
    play = Play(stage, GROUPS[name])
    for seed in range(2 if stage.on_server else 10):
        made = [str(call) for call in play.meet(f"{seed}")]
        log = stage.scheduler.log
        play.meet(f"{seed + 1}")
        assert len(made) == len(play.meet(f"{seed}"))
        assert stage.scheduler.log == log


def test_a_change_that_takes_two_transactions_is_found_out(stage: Stage) -> None:
    def add_one(engine: DurableEngine) -> int:
        value: int = engine.get_state(namespace="n", key="x", default=0) + 1
        engine.set_state(namespace="n", key="x", value=value)
        return value

    torn = replace(calls.update(stage, "x"), real=add_one)
    play = Play(stage, Group(lambda stage: None, lambda stage, facts, chance: [[torn], [torn]]))
    found = 0
    for seed in range(10 if stage.on_server else 40):
        try:
            play.judge(play.meet(f"torn {seed}"))
        except AssertionError as error:
            assert "no order of the calls" in str(error)  # noqa: PT017 - some seeds do not show it
            found += 1
    assert found > (0 if stage.on_server else 5)


def insist(real: Callable[[DurableEngine], object], engine: DurableEngine) -> None:
    while told(engine, Call("", real, ())) is StoreBusy:
        pass


def test_calls_that_meet_at_a_limit_end_as_if_they_had_come_one_after_the_other(stage: Stage) -> None:
    stage.clear()
    before, first = Limits(concurrency=1), stage.engines[0]
    first.limit_queue("mail", 1)
    for number, key in enumerate(("one", None)):
        spawn_limited(first, number, key)
        before.spawn(number, key)
    held, _ = claims.claim(first), before.claim()
    kept = stage.keep()
    moves: list[tuple[Callable[[DurableEngine], object], Callable[[Limits], object]]] = [
        (lambda engine: engine.complete_run(run_id=held.run_id), lambda model: model.end(0, "completed")),
        (lambda engine: spawn_limited(engine, -1, "one"), lambda model: model.spawn(-1, "one")),
        *[(lambda engine: engine.claim_task(worker_id="w"), Limits.claim)] * 2,
    ]
    possible = []
    for order in permutations(moves):
        model = deepcopy(before)
        for _, rules in order:
            rules(model)
        possible.append(model.states())

    for seed in seeds(stage):
        stage.restore(kept)
        chance = Random(seed)
        stage.play(
            [partial(insist, real, chance.choice(stage.engines)) for real, _ in moves], f"limits {seed}"
        )
        states = stage.other.execute("SELECT -priority, state FROM runs").fetchall()
        assert dict(states) in possible, stage.scheduler.told()
        assert exceptions(stage.other) == []


def test_schedulers_that_meet_a_starting_pool_and_a_pause_spawn_a_due_time_once(stage: Stage) -> None:
    def spawn_due(engine: DurableEngine) -> None:
        engine.database.write(lambda tx: schedules.spawn_due(tx, "nightly"))

    for seed in seeds(stage):
        stage.clear()
        scheduled(stage.engines[0])
        stage.clock.advance(3600)
        chance, pauses = Random(seed), bool(seed % 2)
        moves: list[Callable[[DurableEngine], object]] = [spawn_due, spawn_due, scheduled]
        moves += [lambda engine: engine.pause_schedule("nightly")] * pauses
        stage.play(
            [partial(insist, move, chance.choice(stage.engines)) for move in moves], f"schedule {seed}"
        )
        left, tasks = schedules.read(stage.other, "nightly"), len(stage.keep()["tasks"])
        assert left is not None
        assert tasks in ((0, 1) if pauses else (1,)), seed
        assert (bool(left.paused), len(left.recent), left.next_at.day) == (pauses, tasks, 1 + tasks), seed
        assert exceptions(stage.other) == []


class Play:
    """A group that meets again and again."""

    def __init__(self, stage: Stage, group: Group) -> None:
        self.stage = stage
        self.group = group
        stage.clear()
        self.facts = group.prepare(stage)
        self.kept = stage.keep()
        self.before, self.moment = read(stage.other), stage.clock.moment
        # A server's sequences go on from one play to the next.
        self.before.births = 1000 + max((run.born for _, run in self.before.runs()), default=0)
        self.claims = dict(held_claim._claims)
        self.held = [held_claim.find_claim(*key) for key in self.claims]
        for _, run in self.before.runs():
            run.lease_seconds = held_claim.find_claim(run.run_id, run.token).lease_seconds
        self.reference = pickle.dumps(Reference(self.before, self.moment))

    def meet(self, seed: str) -> list[Made]:
        """Let the group meet. Returns the calls that were made."""
        stage = self.stage
        stage.restore(self.kept)
        stage.clock.moment = self.moment
        # What is remembered of claims was in another play, too.
        held_claim._claims.clear()
        held_claim._claims.update(self.claims)
        for held in self.held:
            held.engine_calls.returned.clear()
            held.ended = None
            held.stored.clear()
            held.renew_at = ""
            held.engine_calls.forget_steps()
        chance = Random(f"{seed} calls")
        scripts = self.group.scripts(stage, self.facts, chance)
        chance.shuffle(scripts)
        chosen_engines = [chance.choice((0, 1)) if chance.random() < 0.4 else 0 for _ in scripts]
        if stage.on_server and chance.random() < 0.8:
            # Only transactions of different engines overlap.
            chosen_engines = [number % 2 for number in range(len(scripts))]
        made: list[Made] = []
        crashes: list[BaseException] = []

        def player(number: int) -> None:
            try:
                for call in scripts[number]:
                    began, moment = len(stage.scheduler.log), stage.clock.moment
                    got = told(stage.engines[chosen_engines[number]], call)
                    made.append(Made(number, call, began, len(stage.scheduler.log), moment, got))
                    stage.scheduler.give_way("returns")
            except BaseException as error:  # noqa: BLE001 - raised again on the test's thread
                crashes.append(error)

        players = [partial(player, number) for number in range(len(scripts))]
        if self.group.idle:
            looks = iter(range(len(set(chosen_engines)) - 1))
            with stage.pools():
                stage.play(players, seed, quiet=partial(end_of_idleness, stage, looks))
        else:
            stage.play(players, seed)
        for crash in crashes:
            raise AssertionError(f"{seed}\n{stage.scheduler.told()}") from crash
        return made

    def judge(self, made: list[Made]) -> None:
        """Raise unless all that was given and left is right."""
        scheduler, connection = self.stage.scheduler, self.stage.other
        assert scheduler.stuck is None, scheduler.stuck
        after = read(connection)
        assert exceptions(connection) == []
        laws.check(
            self.before,
            after,
            now=self.stage.clock.moment,
            requeued=set(self.before.tasks),
            cleaned=any(each.call.what == "clean up" for each in made),
            alone=False,
            granted={},
        )
        if not explained(self.reference, made, after, skips=self.stage.on_server):
            raise AssertionError(
                f"no order of the calls gives what they gave and leaves what they left: {after}"
            )


def told(engine: DurableEngine, call: Call) -> Any:
    """What the call gives: what it returns, or the class of what it raises."""
    try:
        return call.real(engine)
    except EngineError as error:
        return type(error)


def end_of_idleness(stage: Stage, looks: Iterator[int]) -> str | None:
    """All who are left wait.

    If another engine has committed, the pool's watcher notices, and wakes a worker. Else the pool ends; if there is work then, nobody
    was told of it.
    """
    if next(looks, None) is not None:
        for signal in stage.signals:
            signal.notify()
        return None
    stage.idle_workers_end = True
    for signal in stage.signals:
        signal.notify_all()
    (pending,) = stage.other.execute("SELECT count(*) FROM runs WHERE state = 'pending'").fetchone()
    return "there is work, and idle workers sleep on" if pending else None


def report(stage: Stage, name: str, seed: int, made: list[Made]) -> str:
    lines = "\n".join(f"  {call}" for call in made)
    return (
        f"{name}, seed {seed}; DURA_TEST_SEEDS={seed} and this test's name play it alone:\n{lines}\n"
        f"{stage.scheduler.told()}"
    )
