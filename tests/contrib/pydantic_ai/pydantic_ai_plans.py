"""Generated agents. A seed gives a `Plan`, and `build` makes the agent that follows it, with or without `Durability`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from typing import Any, Final

import pydantic_ai as ai
from pydantic import BaseModel
from pydantic_ai.capabilities import AbstractCapability, ModelFallback, RetryOnModelErrors
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.workspaces import WorkspaceTimeoutError

from dura.contrib.pydantic_ai import Approvals, Durability

# --- deps, and what tools do to them ---------------------------------------------------------------------------------


@dataclass
class Line:
    article: str
    count: int = 1


@dataclass(frozen=True)
class Address:
    city: str
    door_code: str


class Client:
    """It cannot be stored, and its state changes."""

    def __init__(self) -> None:
        self.requests: list[object] = []


@dataclass(slots=True)
class DataclassDeps:
    budget: Decimal
    lines: list[Line]
    notes: dict[Any, Any]
    tags: set[str]
    address: Address
    client: Client


class ModelDeps(BaseModel, arbitrary_types_allowed=True):
    budget: Decimal
    lines: list[Line]
    notes: dict[Any, Any]
    tags: set[str]
    address: Address
    client: Client


class OrdinaryDeps:
    def __init__(self, **values: Any) -> None:
        vars(self).update(values)


DEPS: Final[dict[str, Callable[..., Any]]] = {
    "dataclass": DataclassDeps,
    "pydantic model": ModelDeps,
    "ordinary class": OrdinaryDeps,
    "namespace": SimpleNamespace,
    "dict": dict,
}

CHANGES: Final = (
    "pass",
    "deps.budget -= Decimal('0.5') * n",
    "deps.lines.append(Line(f'article {n}'))",
    "deps.lines.insert(0, Line(f'article {n}', n))",
    "deps.lines[:1] = []",
    "deps.lines.reverse()",
    "deps.lines = [replace(line, count=line.count + 1) for line in deps.lines]",
    "for line in deps.lines: line.count += n",
    "deps.notes[n % 3] = (n, [str(n)], {'at': {n}})",
    "deps.notes['last'] = deps.notes.pop('last', 0) + 1",
    "deps.notes['line'] = deps.lines[-1] if deps.lines else None",
    "deps.notes.setdefault('log', []).append(n)",
    "deps.notes.clear()",
    "deps.tags ^= {f'tag {n % 2}'}",
    "deps.address = replace(deps.address, city=f'city {n}')",
    "deps.client.requests.append(object())",
)
"""Statements, in which `n` is the number of the call."""

SECRET: Final = "tulip-1234"


def new_deps(kind: str) -> Any:
    values = {"budget": Decimal(100), "lines": [Line("tea")], "notes": {"last": 0}, "tags": {"tag 0"}}
    return DEPS[kind](**values, address=Address("Oslo", SECRET), client=Client())


def change(deps: Any, statement: str, n: int) -> None:
    view = OrdinaryDeps()
    if isinstance(deps, dict):
        view.__dict__ = deps
    names = {"deps": view if isinstance(deps, dict) else deps, "n": n, "replace": replace}
    exec(statement, globals() | names)


def shown(deps: Any) -> str:
    get = deps.get if isinstance(deps, dict) else lambda name: getattr(deps, name)
    return repr([get("budget"), get("lines"), get("notes"), sorted(get("tags")), get("address")])


# --- plans -----------------------------------------------------------------------------------------------------------


class OutOfStockError(Exception):
    def __init__(self, *, missing: int) -> None:
        super().__init__(f"{missing} are missing")
        self.missing = missing


class GatewayError(ai.ModelAPIError):
    """An application's own kind of a model's error."""


TOOL_ERRORS: Final[dict[str, Callable[[], Exception]]] = {
    "KeyError": lambda: KeyError("o1"),
    "OutOfStockError": lambda: OutOfStockError(missing=3),
    "WorkspaceTimeoutError": lambda: WorkspaceTimeoutError("the command took too long"),
    "UserError": lambda: ai.UserError("the tool is set up wrongly"),
}

NEVER_RETRIED: Final = ("WorkspaceTimeoutError", "UserError")

MODEL_ERRORS: Final[dict[str, Callable[[], Exception]]] = {
    "503": lambda: ai.ModelHTTPError.for_category(ai.ModelUnavailableError, status_code=503, model_name="m"),
    "401": lambda: ai.ModelHTTPError(401, "m", {"error": "bad key"}),
    "ConnectionError": lambda: ConnectionError("the local model is down"),
    "GatewayError": lambda: GatewayError("m", "no route"),
}

FALLBACK_ON: Final[dict[str, Any]] = {
    "any error of a model": (ai.ModelAPIError,),
    "own classes": (ConnectionError, GatewayError),
    "a function": lambda error: getattr(error, "status_code", None) != 401,
}


@dataclass
class Call:
    """A call of a tool that the model asks for."""

    n: int
    tool: str
    """`plain`, `threaded`, `guarded` (needs approval), `slow` (times out), `flaky` (is retried in a task) or `inline` (is no step)."""
    changes: list[str]
    then: str
    """`return`, `ModelRetry`, `ToolFailed`, or one of `TOOL_ERRORS`."""
    is_approved: bool


@dataclass
class Turn:
    """A request. Without calls, the model answers with text."""

    errors: list[str]
    """Of the first attempts, whichever model makes them."""
    calls: list[Call]


@dataclass
class Plan:
    deps: str
    turns: list[Turn]
    recovery: str
    """From errors of models: `none`, `ModelFallback`, `FallbackModel` or `RetryOnModelErrors`."""
    recovers_from: str
    handles_tool_errors: bool
    rejected_outputs: int
    change_between_steps: str
    """What the output validator and a hook before each request do."""
    streams: bool
    timeout: float | None
    request_limit: int


def plan_of(seed: int) -> Plan:
    random, numbers = Random(seed), iter(range(1, 100))
    recovery = random.choice(["none", "ModelFallback", "FallbackModel", "RetryOnModelErrors"])

    def call(tools: list[str], *, may_raise: bool) -> Call:
        tool, endings = (
            random.choice(tools),
            ["return"] * 6 + ["ModelRetry" if may_raise else "ToolFailed", "ToolFailed"],
        )
        then = random.choice(endings + [*TOOL_ERRORS] * (may_raise and tool in ("plain", "threaded")))
        return Call(
            next(numbers), tool, random.sample(CHANGES, random.randint(1, 2)), then, random.random() < 0.7
        )

    def calls() -> list[Call]:
        if random.random() < 0.5:
            tools = ["plain", "plain", "threaded", "guarded", "slow", "flaky", "inline"]
            return [call(tools, may_raise=True)]
        # Threads, timeouts and an error that ends the run before the other calls would be races, also outside of a task.
        tools = random.choice([["plain"], ["plain", "guarded"]])
        return [call(tools, may_raise=left == 0) for left in reversed(range(random.randint(2, 3)))]

    def errors() -> list[str]:
        fails = random.random() < (0.05 if recovery == "none" else 0.35)
        return random.choices([*MODEL_ERRORS], k=random.choice([1, 1, 1, 2]) * fails)

    turns = [Turn(errors(), calls()) for _ in range(random.randint(1, 3))]
    return Plan(
        deps=random.choice([*DEPS]),
        turns=[*turns, Turn(errors(), [])],
        recovery=recovery,
        recovers_from=random.choice([*FALLBACK_ON]),
        handles_tool_errors=random.random() < 0.6,
        rejected_outputs=random.choice([0, 0, 0, 1, 2]),
        change_between_steps=random.choice(CHANGES),
        streams=random.random() < 0.3,
        timeout=random.choice([None, 86_400.0]),
        request_limit=random.choice([3, 50, 50, 50]),
    )


# --- agents ----------------------------------------------------------------------------------------------------------


@dataclass
class World:
    """What outlives the runs of a task."""

    effects: list[str] = field(default_factory=list)
    """Each call of a model or a tool, with what it saw."""
    requests: dict[int, int] = field(default_factory=dict)
    """How many there were in each turn."""
    has_failed: set[int] = field(default_factory=set)
    time_left: dict[int, set[float | None]] = field(default_factory=dict)
    """What a hook saw in each turn."""


@dataclass
class Hooks(AbstractCapability[Any]):
    plan: Plan
    world: World

    async def before_model_request(self, ctx: Any, request_context: Any) -> Any:
        change(ctx.deps, self.plan.change_between_steps, 0)
        self.world.time_left.setdefault(ctx.run_step, set()).add(ctx.remaining_time())
        return request_context

    async def on_tool_execute_error(self, ctx: Any, *, error: Exception, **_: Any) -> Any:
        if not self.plan.handles_tool_errors:
            raise error
        return f"{type(error).__name__}: {error}, {isinstance(error, OutOfStockError) and error.missing}"


@dataclass
class Approver(AbstractCapability[Any]):
    """Outside of a task, it gives the answers that people give to `Approvals`."""

    plan: Plan

    async def handle_deferred_tool_calls(self, ctx: Any, *, requests: Any) -> Any:
        calls = calls_of(self.plan)
        answers = {
            each.tool_call_id: calls[each.args_as_dict()["n"]].is_approved for each in requests.approvals
        }
        return requests.build_results(approvals=answers)


def calls_of(plan: Plan) -> dict[int, Call]:
    return {call.n: call for turn in plan.turns for call in turn.calls}


def build(plan: Plan, world: World, *, is_durable: bool) -> ai.Agent[Any, str]:
    model: Any = _model("first", plan, world)
    spare, on = _model("spare", plan, world), FALLBACK_ON[plan.recovers_from]
    capabilities: list[Any] = [Hooks(plan, world)]
    if plan.recovery == "ModelFallback":
        capabilities.append(ModelFallback(spare, fallback_on=on))
    elif plan.recovery == "RetryOnModelErrors":
        capabilities.append(RetryOnModelErrors(retry_on=on, max_attempts=2, initial_delay=0.001))
    elif plan.recovery == "FallbackModel":
        model = FallbackModel(model, spare, fallback_on=on)
    if is_durable:
        capabilities += [Approvals(), Durability(model_step={"attempts": 1})]
    else:
        capabilities.append(Approver(plan))
    agent: ai.Agent[Any, str] = ai.Agent(model, name="shop", capabilities=capabilities, retries=1)
    _add_tools(agent, plan, world, is_durable=is_durable)

    @agent.output_validator
    async def validate(run: ai.RunContext[Any], output: str) -> str:
        change(run.deps, plan.change_between_steps, 1)
        if run.retry < plan.rejected_outputs:
            raise ai.ModelRetry(f"think of {shown(run.deps)}".replace(SECRET, ""))
        return output

    return agent


def _model(name: str, plan: Plan, world: World) -> FunctionModel:
    async def reply(messages: list[ai.ModelMessage], _: object) -> ai.ModelResponse:
        number = sum(isinstance(each, ai.ModelResponse) for each in messages)
        told = [(part.part_kind, getattr(part, "content", None)) for part in messages[-1].parts]
        world.effects.append(f"model {name} is told {told}")
        made = world.requests[number] = world.requests.get(number, 0) + 1
        turn = plan.turns[number] if number < len(plan.turns) else Turn([], [])
        if made <= len(turn.errors):
            raise MODEL_ERRORS[turn.errors[made - 1]]()
        parts = [ai.ToolCallPart(_tool_name(call), {"n": call.n}, f"c{call.n}") for call in turn.calls]
        return ai.ModelResponse(parts or [ai.TextPart(f"answer {number} of {name}")])

    async def stream(messages: list[ai.ModelMessage], info: object) -> AsyncIterator[Any]:
        for index, part in enumerate((await reply(messages, info)).parts):
            if isinstance(part, ai.ToolCallPart):
                yield {
                    index: DeltaToolCall(
                        part.tool_name, part.args_as_json_str(), tool_call_id=part.tool_call_id
                    )
                }
            elif isinstance(part, ai.TextPart):
                yield part.content

    return FunctionModel(reply, stream_function=stream, model_name=name)


def _tool_name(call: Call) -> str:
    """Outside of a task nothing is retried, so a tool whose error is worth another attempt gets only one."""
    return f"{call.tool}_once" if call.then in TOOL_ERRORS and call.then not in NEVER_RETRIED else call.tool


def _add_tools(agent: ai.Agent[Any, str], plan: Plan, world: World, *, is_durable: bool) -> None:
    calls = calls_of(plan)

    def act(run: ai.RunContext[Any], n: int) -> str:
        for statement in calls[n].changes:
            change(run.deps, statement, n)
        if (then := calls[n].then) != "return":
            raise TOOL_ERRORS[then]() if then in TOOL_ERRORS else getattr(ai, then)(f"call {n} went wrong")
        return f"result {n}"

    def threaded(run: ai.RunContext[Any], n: int) -> str:
        world.effects.append(
            f"call {n} sees {shown(run.deps)}, retry {run.retry}, {run.usage.requests} requests"
        )
        return act(run, n)

    async def plain(run: ai.RunContext[Any], n: int) -> str:
        return threaded(run, n)

    async def slow(run: ai.RunContext[Any], n: int) -> None:
        threaded(run, n)
        await asyncio.Event().wait()

    async def flaky(run: ai.RunContext[Any], n: int) -> str:
        if is_durable and n not in world.has_failed:
            world.has_failed.add(n)
            raise ConnectionError("try again")
        return threaded(run, n)

    async def inline(run: ai.RunContext[Any], n: int) -> str:
        return act(run, n)

    tools: dict[str, tuple[Any, dict[str, Any]]] = {
        "plain": (plain, {}),
        "threaded": (threaded, {}),
        "guarded": (plain, {"requires_approval": True}),
        "slow": (slow, {"timeout": 0.005}),
        "flaky": (flaky, {}),
        "inline": (inline, {"durable": False}),
    }
    for name in sorted({_tool_name(call) for call in calls.values()}):
        function, options = tools[name.removesuffix("_once")]
        once = {"dura": {"attempts": 1}} if name.endswith("_once") else None
        agent.tool(name=name, metadata=once, **options)(function)
