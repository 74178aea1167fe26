"""An agent does in a task what it does outside one. Generated agents run both ways, and the task is replayed after every step.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import asyncio
from collections.abc import Iterator
from pprint import pformat
from typing import Any, Final

import pydantic_ai as ai
import pytest

from contrib.pydantic_ai.pydantic_ai_plans import (
    SECRET,
    Plan,
    World,
    build,
    calls_of,
    new_deps,
    plan_of,
    shown,
)
from dura import AsyncContext, Dura, RetryAfter, StepFailed
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on
from support.runner.searching import CHOSEN_SEEDS, usual_or_new

pytestmark = [pytest.mark.search, pytest.mark.sqlite]

SEEDS: Final = CHOSEN_SEEDS or usual_or_new(range(30))


class Interruptions:
    """Puts off each further step of a run, so that the task is parked and replayed. That costs no attempt."""

    def __init__(self, *, allows_parallel_steps: bool) -> None:
        self.allows_parallel_steps = allows_parallel_steps

    def stepping(self, ctx: AsyncContext, _: object) -> Iterator[None]:
        if ctx.locals.get("ended" if self.allows_parallel_steps else "begun"):
            raise RetryAfter(1)
        ctx.locals["begun"] = True
        try:
            yield
        finally:
            ctx.locals["ended"] = True


async def outcome_of(agent: ai.Agent[Any, str], plan: Plan) -> tuple[str, str]:
    """What the run returns or raises, and its deps afterwards."""

    async def read(_: object, events: Any) -> None:
        async for _event in events:
            pass

    deps, limits = new_deps(plan.deps), ai.UsageLimits(request_limit=plan.request_limit)
    handler = read if plan.streams else None
    try:
        run = await agent.run(
            "go", deps=deps, timeout=plan.timeout, usage_limits=limits, event_stream_handler=handler
        )
    except (
        StepFailed
    ) as failed:  # An accepted difference: it stands for the errors that are not Pydantic AI's own.
        return described(failed.__cause__), shown(deps)
    except Exception as error:  # noqa: BLE001 - it is the outcome
        return described(error), shown(deps)
    return f"{run.output}, {len(run.all_messages())} messages, {run.usage.tool_calls} calls", shown(deps)


def described(error: BaseException | None) -> str:
    members = [described(each) for each in getattr(error, "exceptions", ())]
    return f"{type(error).__name__}: {error} {members}"


@pytest.fixture
def sandbox(server: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sandbox]:
    monkeypatch.setenv("PYDANTIC_AI_NO_VERSION_CHECK", "1")
    with sandbox_on(server) as sandbox:
        yield sandbox


@pytest.mark.parametrize("seed", SEEDS)
def test_agent_does_in_a_task_what_it_does_outside(sandbox: Sandbox, seed: int) -> None:
    plan, outside, inside = plan_of(seed), World(), World()
    print(pformat(plan, width=140))  # noqa: T201 - pytest shows it after a failure
    expected = asyncio.run(outcome_of(build(plan, outside, is_durable=False), plan))
    app, agent, outcomes = Dura("agents.db"), build(plan, inside, is_durable=True), []
    app.hook(Interruptions(allows_parallel_steps=seed % 2 == 0))

    @app.task(attempts=1)
    async def talk(ctx: AsyncContext) -> None:
        outcomes.append(await outcome_of(agent, plan))
        await ctx.sleep("rest", 1)

    handle = talk.spawn()
    for _ in range(len(plan.turns) + 1):
        sandbox.advance(minutes=5)
        for question in app.engine.open_questions():
            app.answer(handle, calls_of(plan)[question.details["n"]].is_approved, question=question)
    handle.result()
    assert inside.effects == outside.effects
    assert outcomes == [expected, expected]
    if plan.timeout and plan.recovery in (
        "none",
        "FallbackModel",
    ):  # The others call the hook for each attempt.
        assert all(len(seen) == 1 for seen in inside.time_left.values())
    stored = app.engine.database.read(lambda store: store.execute("SELECT * FROM checkpoints").fetchall())
    assert SECRET not in repr([tuple(row) for row in stored])
