"""A deploy replaces calls under `ctx.patched`, among kills, cancellations and requeues. Each piece of work is done once, in one way.

The judge is the ledger of effects. `DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from random import Random
from typing import Final

import pytest

from dura import AsyncContext, Dura, GiveUp, Step, StepFailed
from dura.store.claim_state.held_claim import current
from dura.testing import Sandbox, UnsafeDeploy, check_deploy
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.runner.searching import CHOSEN_SEEDS, usual_or_new
from support.scenarios.kinds import task_of

pytestmark = [pytest.mark.search, pytest.mark.slow]

QUICK_SEEDS: Final = (*range(45), 60, 228, 335)
"""The last ones have rare histories."""
PARTS: Final = 2

_KINDS: Final = {"step": 3, "collected": 4, "alerted": 2, "event": 2, "sleep": 1}
"""A `collected` failure is raised at the end of the function. An `alerted` one is raised again by a handler that has a step."""

_MOST_MOVES: Final = 100


class KilledError(Exception):
    """Ends a function whose worker is to be taken for dead."""


@dataclass(kw_only=True)
class Work:
    """A piece of work, what the deploy does to it, and what has become of it."""

    number: int
    kind: str
    refusals: int
    """For how many requeues the old step fails."""
    is_replaced: bool
    asks_twice: bool
    follows_insertion: bool
    """Whether the deploy inserts a step before it, without a patch. It is not replaced then: that would look like a removed wait."""
    begun: set[str] = field(default_factory=set)
    """The ways, `old` and `new`, in which its step was called or the task was suspended in it."""
    effects: Counter[str] = field(default_factory=Counter)


class Story:
    """One task, from its spawn to its end."""

    def __init__(self, seed: int, app: Dura, sandbox: Sandbox) -> None:
        self._seed, self._app, self._sandbox = seed, app, sandbox
        self._random = random = Random(seed)
        self.works = []
        for number, kind in enumerate(
            random.choices(list(_KINDS), list(_KINDS.values()), k=random.randint(3, 7))
        ):
            is_replaced = random.random() < 0.6
            self.works.append(
                Work(
                    number=number,
                    kind=kind,
                    refusals=random.choice((0, 1, 1, 2)) if kind in ("collected", "alerted") else 0,
                    is_replaced=is_replaced,
                    asks_twice=random.random() < 0.2,
                    follows_insertion=not is_replaced and random.random() < 0.5,
                )
            )
        self.moves: list[str] = []
        self.faults: list[str] = []
        self._is_deployed = self._is_dry = False
        self._requeues = 0
        self._calls_to_live: int | None = None
        self._stands_at: tuple[Work, str] | None = None
        self._predicted: dict[int, bool] = {}
        self._furthest = -1
        """The last work that the old code has come to."""

        @task_of(app, "async" if seed % 2 else "ordinary", name=f"order {seed}")
        async def order(ctx: AsyncContext) -> None:
            await self._function(ctx)

        self._handle = order.spawn()

    def play(self) -> None:
        deploy_at = self._random.randint(1, 4)
        while self._handle.status() != "completed" and len(self.moves) < _MOST_MOVES:
            self._run()
            if len(self.moves) >= deploy_at and not self._is_deployed:
                self._deploy()
            self._go_on()
        self._judge()

    # --- the program --------------------------------------------------------------------------------------------------

    async def _function(self, ctx: AsyncContext) -> None:
        failures = []
        for work in self.works:
            if self._is_deployed and work.follows_insertion:
                await ctx.step(f"inserted {work.number}", self._note, work, "inserted")
                self._may_die()
            way = "new" if self._is_deployed and work.is_replaced and self._ask(ctx, work) else "old"
            try:
                await self._call(ctx, work, way)
            except StepFailed as failure:
                if work.kind == "alerted":
                    await ctx.step(f"alert {work.number}", self._note, work, "alert")
                    raise
                failures.append(failure)
            self._may_die()
            if (
                self._is_deployed
                and work.is_replaced
                and work.asks_twice
                and self._ask(ctx, work) != (way == "new")
            ):
                self.faults.append(f"the patch of {work.number} has changed its answer")
        if failures:
            raise failures[0]

    def _ask(self, ctx: AsyncContext, work: Work) -> bool:
        answer = ctx.patched(f"patch {work.number}")
        if self._is_dry:
            self._predicted[work.number] = answer
        elif self._predicted.pop(work.number, answer) != answer:
            self.faults.append(f"the dry run had another answer for {work.number} than {answer}")
        return answer

    async def _call(self, ctx: AsyncContext, work: Work, way: str) -> None:
        if not self._is_deployed:
            self._furthest = max(self._furthest, work.number)
        self._stands_at = self._stands_at if self._is_dry else (work, way)
        if work.kind == "event":
            await ctx.wait_for_event(self._event(work, way))
        elif work.kind == "sleep":
            await ctx.sleep(f"{way} {work.number}", "1d")
        else:
            await ctx.step(Step(f"{way} {work.number}", attempts=1), self._act, work, way)

    def _act(self, work: Work, way: str) -> None:
        work.begun.add(way)
        if way == "old" and self._requeues < work.refusals:
            raise GiveUp("refused")
        self._note(work, way)

    def _note(self, work: Work, effect: str) -> None:
        work.effects[effect] += 1

    def _event(self, work: Work, way: str) -> str:
        return f"{self._seed} {way} {work.number}"

    def _may_die(self) -> None:
        """Die between two calls. The run writes nothing more, and stays `running`."""
        if self._calls_to_live is not None and not self._is_dry:
            self._calls_to_live -= 1
            if self._calls_to_live < 0:
                self._calls_to_live, current.get().ended = None, True
                raise KilledError

    # --- the world ----------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        may_die = self._random.random() < 0.4 and self.moves.count("running") < 3
        self._calls_to_live = self._random.randrange(len(self.works)) if may_die else None
        self._sandbox.drain()
        self._calls_to_live = None
        self.moves.append(state := str(self._handle.status()))
        if state == "sleeping" and self._stands_at is not None:
            work, way = self._stands_at
            work.begun.add(way)
        if state == "failed":
            self._requeues += 1
        elif state != "completed" and self._random.random() < 0.4:
            self.moves.append("cancelled")
            self._app.engine.cancel_task(self._handle.task_id, undo=False)
        if self._handle.status() in ("failed", "cancelled"):
            self._app.engine.requeue_task(self._handle.task_id, allow=["*"])

    def _deploy(self) -> None:
        self.moves.append("deployed")
        self._is_deployed = self._is_dry = True
        with suppress(UnsafeDeploy):  # It reports the inserted steps.
            check_deploy(self._app, allow=["inserted *"], timeout=600)
        self._is_dry = False
        # A dry run takes each step for a success, so its answers only count up to the next failure.
        failing = (each.number for each in self.works if self._requeues < each.refusals)
        last = min(failing, default=len(self.works))
        self._predicted = {number: answer for number, answer in self._predicted.items() if number <= last}

    def _go_on(self) -> None:
        state = self._handle.status()
        if state == "running":
            self._sandbox.now += timedelta(hours=1)
        elif state == "sleeping" and self._stands_at is not None:
            if self._stands_at[0].kind == "event":
                self._app.emit(self._event(*self._stands_at))
            else:
                self._sandbox.now += timedelta(days=1)

    def _judge(self) -> None:
        if self._handle.status() != "completed":
            self.faults.append(f"the task is {self._handle.status()}")
        for work in self.works:
            done = work.effects["old"] + work.effects["new"]
            if len(work.begun) != 1:
                self.faults.append(f"{work.number} was begun in the ways {sorted(work.begun)}")
            if done != (work.kind not in ("event", "sleep")) or max(work.effects.values(), default=0) > 1:
                self.faults.append(f"{work.number} had the effects {dict(work.effects)}")
            # A rule that always answers False would pass all of the above.
            if (
                self._is_deployed
                and work.is_replaced
                and work.number > self._furthest
                and "old" in work.begun
            ):
                self.faults.append(f"{work.number} was new to the task, and was done in the old way")


def seeds() -> Sequence[int]:
    return CHOSEN_SEEDS or usual_or_new(QUICK_SEEDS)


@pytest.fixture
def sandbox(server: LocalServer | None) -> Iterator[Sandbox]:
    with sandbox_on(server) as sandbox:
        yield sandbox


@pytest.mark.parametrize("part", range(PARTS))
def test_no_task_takes_both_branches_of_a_patch(
    part: int, sandbox: Sandbox, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "dura")
    app, seen = Dura("app.db"), set()
    for seed in seeds()[part::PARTS]:
        (story := Story(seed, app, sandbox)).play()
        if story.faults:
            lines = [
                f"DURA_TEST_SEEDS={seed}",
                *map(str, story.works),
                ", ".join(story.moves),
                *story.faults,
            ]
            pytest.fail("\n".join(lines), pytrace=False)
        if "deployed" in story.moves:
            seen.update(story.moves, *(each.begun for each in story.works if each.is_replaced))
    if seeds() == QUICK_SEEDS:
        assert seen >= {"running", "sleeping", "failed", "cancelled", "old", "new"}
