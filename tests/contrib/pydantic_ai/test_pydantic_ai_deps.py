"""What tools change in an agent's `deps` is there in each replay."""

import asyncio
import io
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic_ai as ai
import pytest
from pydantic import BaseModel, PrivateAttr, SecretStr
from pydantic_ai.models.function import FunctionModel

from dura import AsyncContext, Dura, StepFailed, TaskFailed
from dura.contrib.pydantic_ai import Durability
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on

pytestmark = pytest.mark.sqlite


class Size(Enum):
    LARGE = "l"


class Point(NamedTuple):
    x: int
    y: int


class Customer(BaseModel, extra="allow"):
    name: str
    size: Size | None = None
    _visits: int = PrivateAttr(0)


@dataclass
class Mailer:
    """A fake that is data too."""

    sent: list[Any] = field(default_factory=list)
    is_busy: bool = False


@dataclass
class Deps:
    value: Any = None
    budget: int = 100
    mailer: Mailer = field(default_factory=Mailer)


@pytest.fixture
def sandbox(server: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sandbox]:
    monkeypatch.setenv("PYDANTIC_AI_NO_VERSION_CHECK", "1")
    with sandbox_on(server) as sandbox:
        yield sandbox


def deps_of_each_run(
    sandbox: Sandbox, make: Callable[[], Any], tool: Any, *, calls: int = 1, runs: int = 1
) -> list[Any]:
    """Run an agent whose model asks for parallel calls of a tool, with a replay after each run. Returns what the function had at its end."""

    def reply(messages: list[Any], _: object) -> ai.ModelResponse:
        asked = [ai.ToolCallPart("tool", {}, f"c{n}") for n in range(calls)]
        return ai.ModelResponse(asked if len(messages) == 1 else [ai.TextPart("done")])

    app, seen = Dura("agents.db"), []
    agent: ai.Agent[Any, str] = ai.Agent(
        FunctionModel(reply), name="shop", capabilities=[Durability(tool_step={"attempts": 2})]
    )

    @agent.tool(name="tool")
    async def call(run: ai.RunContext[Any]) -> None:
        if asyncio.iscoroutine(result := tool(run.deps)):
            await result

    @app.task(attempts=1)
    async def talk(ctx: AsyncContext) -> None:
        deps = make()
        for number in range(runs):
            await ctx.sleep(f"rest {number}", 60)
            with suppress(StepFailed):
                await agent.run("go", deps=deps)
        seen.append(deps)
        await ctx.sleep("rest", 60)

    handle = talk.spawn()
    sandbox.advance(hours=1)
    handle.result()
    return seen


def test_values_come_back_with_their_classes(sandbox: Sandbox) -> None:
    @dataclass(frozen=True, slots=True)
    class Local:
        point: Point

    def values() -> list[Any]:
        customer = Customer(name="Ada", size=Size.LARGE, nickname="A")  # type: ignore[call-arg]
        customer._visits = 2
        times = [date(2026, 1, 2), datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Oslo")), timedelta(1.5)]
        containers = [
            {(1, 2): {3}},
            frozenset("a"),
            frozendict(a=[1]),
            deque([1], 2),
            Counter("aa"),
            defaultdict(list, a=[1]),
        ]
        return [
            customer,
            Local(Point(1, 2)),
            Decimal("1.50"),
            UUID(int=7),
            Path("a"),
            b"\xff",
            float("inf"),
            2**70,
            *times,
            *containers,
        ]

    _, replayed = deps_of_each_run(sandbox, Deps, lambda deps: setattr(deps, "value", values()))
    assert (replayed.value, repr(replayed.value)) == (values(), repr(values()))


def test_objects_that_were_the_same_stay_the_same(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        letter: dict[str, Any] = {"client": deps.value, "mailer": deps.mailer}
        deps.value = letter["itself"] = letter
        deps.mailer.sent.append(letter)

    client = object()
    _, replayed = deps_of_each_run(sandbox, lambda: Deps(client), tool)
    assert replayed.value is replayed.value["itself"] is replayed.mailer.sent[0]
    assert replayed.value["client"] is client
    assert replayed.value["mailer"] is replayed.mailer


def test_parallel_tools_see_each_other_and_their_changes_count_once(sandbox: Sandbox) -> None:
    async def refund(deps: Deps) -> None:
        if deps.budget >= 40:
            deps.budget -= 40
            await asyncio.sleep(0)
            deps.mailer.sent.append(deps.budget)

    first, replayed = deps_of_each_run(sandbox, Deps, refund, calls=3)
    assert first == replayed
    assert (replayed.budget, len(replayed.mailer.sent)) == (20, 2)


def test_object_that_outlives_the_runs_is_not_changed_again(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        deps.value = letter = {"budget": deps.budget}
        deps.mailer.sent += [letter, object()]
        deps.mailer.is_busy = not deps.mailer.is_busy
        deps.budget -= 10

    mailer = Mailer()
    _, replayed = deps_of_each_run(sandbox, lambda: Deps(mailer=mailer), tool, runs=2)
    assert (replayed.budget, replayed.value) == (80, {"budget": 90})
    assert (mailer.sent[::2], mailer.is_busy) == ([{"budget": 100}, {"budget": 90}], False)


def test_failed_attempt_keeps_its_effect_on_a_fake_and_costs_no_budget(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        deps.budget -= 10
        deps.mailer.sent.append("letter")
        if len(deps.mailer.sent) == 1:
            raise ConnectionError

    mailer = Mailer()
    assert (
        deps_of_each_run(sandbox, lambda: Deps(mailer=mailer), tool)
        == [Deps(None, 90, Mailer(["letter"] * 2))] * 2
    )


def test_changes_of_the_last_attempt_are_stored_with_its_error(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        deps.value = list(range(300))
        raise ConnectionError

    assert deps_of_each_run(sandbox, Deps, tool) == [Deps(list(range(300)))] * 2


def test_changes_that_are_too_large_for_an_error_are_refused(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        deps.value = Random(1).randbytes(5000)
        raise ConnectionError

    with pytest.raises(TaskFailed, match=r"changed deps\.value.*too large"):
        deps_of_each_run(sandbox, Deps, tool)


def test_nothing_looks_inside_a_dataclass_that_wraps_a_client(sandbox: Sandbox) -> None:
    @dataclass
    class Bank:
        connection: io.StringIO
        token: SecretStr | None = None
        requests: int = 0

        def pay(self) -> None:
            self.token, self.requests = SecretStr("tulip"), self.requests + 1

    first, replayed = deps_of_each_run(
        sandbox, lambda: Deps(Bank(io.StringIO())), lambda deps: deps.value.pay()
    )
    assert (first.value.requests, replayed.value.requests) == (1, 0)


def test_client_that_is_made_on_first_use_is_made_again(sandbox: Sandbox) -> None:
    def tool(deps: Deps) -> None:
        deps.value = deps.value or io.StringIO()
        deps.budget -= deps.value.write("letter")

    assert deps_of_each_run(sandbox, Deps, tool, runs=2)[-1] == Deps(budget=88)


@pytest.mark.parametrize(
    "value", [[object()], SecretStr("tulip"), {object(): 1}], ids=["object", "secret", "key"]
)
def test_replay_that_lacks_a_change_is_refused(sandbox: Sandbox, value: Any) -> None:
    message = (
        r"step 'shop/1/tool c0/call' changed deps\.value, .* cannot be stored\. Tools should put only data"
    )
    with pytest.raises(TaskFailed, match=message):
        deps_of_each_run(sandbox, Deps, lambda deps: setattr(deps, "value", value))
