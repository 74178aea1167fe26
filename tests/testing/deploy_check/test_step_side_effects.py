"""`check_replay` finds what a step changes outside its result, unless that outlives the run."""

import asyncio
import decimal
import io
import linecache
import logging
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any
from unittest.mock import Mock

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Step, StepFailed
from dura.testing import ReplayDiverged, Sandbox

tenant = ContextVar("tenant", default="public")


@dataclass(slots=True)
class Budget:
    left: int = 100
    refunds: list[int] = field(default_factory=list)

    def spend(self) -> None:
        self.left -= 80


class Mailer:
    def __init__(self, outbox: list[object]) -> None:
        self.outbox = outbox
        self._session: object = None

    @cached_property
    def sender(self) -> str:
        return "shop"

    def send(self) -> None:
        self._session = self._session or object()
        self.outbox.append(self.sender)


@pytest.fixture(autouse=True)
def few_replays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing here depends on chance."""
    monkeypatch.setattr("dura.testing.replay_check._REPLAYS", 1)


def complaint(sandbox: Sandbox, task: Any, *args: object) -> tuple[str, str]:
    with pytest.raises(ReplayDiverged, match="Return the value from the step") as raised:
        sandbox.check_replay(task, *args)
    return linecache.getline(raised.value.filename, raised.value.lineno).strip(), str(raised.value)


def test_the_message_names_the_step_the_variable_and_the_line(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> None:
        cart: list[str] = []
        ctx.step("load", cart.append, "tea")
        ctx.sleep("pause", 60)

    line, message = complaint(sandbox, job)
    assert line == 'ctx.step("load", cart.append, "tea")'
    assert "Step 'load' (line " in message
    assert (
        "changes `cart` outside its result. After the step, it was ['tea']. In the replay, it is []."
        in message
    )


@pytest.mark.parametrize(
    ("make", "change", "variable"),
    [
        (Budget, Budget.spend, "`made`"),
        (Budget, lambda made: made.refunds.append(1), "`made.refunds`"),
        (lambda: {"a": [{1}]}, lambda made: made["a"][0].add(2), "`made['a'][0]`"),
        (lambda: {"a": 1}, lambda made: made.pop("a"), "`made`"),
        (lambda: [0] * 5000, lambda made: made.append(0), "`made`"),
        (lambda: iter([1, 2]), next, "`made`"),
        (io.StringIO, lambda made: made.write("a"), "`made`"),
    ],
    ids=["attribute", "inner list", "inner set", "dict", "long list", "iterator", "buffer"],
)
def test_changes_of_objects_are_found(
    app: Dura, sandbox: Sandbox, make: Any, change: Any, variable: str
) -> None:
    @app.task
    def job(ctx: Context) -> None:
        made = make()
        ctx.step("change", lambda: change(made))

    assert f"changes {variable} outside" in complaint(sandbox, job)[1]


def test_the_tasks_own_argument_is_found_in_a_helper(app: Dura, sandbox: Sandbox) -> None:
    def pay(ctx: Context, budget: Budget) -> None:
        ctx.transaction("pay", lambda tx: budget.spend())

    @app.task
    def job(ctx: Context, budget: Budget) -> None:
        pay(ctx, budget)

    line, message = complaint(sandbox, job, Budget())
    assert line.startswith('ctx.transaction("pay"')
    assert "it was Budget(left=20, refunds=[])" in message


def test_a_nonlocal_is_found(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> int:
        total = 0

        def add() -> None:
            nonlocal total
            total += 5

        ctx.step("add", add)
        return total

    line, message = complaint(sandbox, job)
    assert line == "return total"
    assert "changes `total` outside its result. After the step, it was 5. In the replay, it is 0." in message


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize("log_in", [lambda name: tenant.set(name), tenant.set])
def test_a_context_variable_is_found(app: Dura, sandbox: Sandbox, log_in: Any, is_last: bool) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.step(Step("log in", discard_result=True), log_in, "acme")
        if not is_last:
            ctx.step("export", lambda: tenant.get())

    assert "changes the context variable `tenant` outside" in complaint(sandbox, job)[1]


def test_a_change_by_a_step_that_fails_is_found(app: Dura, sandbox: Sandbox) -> None:
    def check(problems: list[str]) -> None:
        problems.append("no stock")
        raise GiveUp("no")

    @app.task
    def job(ctx: Context) -> None:
        problems: list[str] = []
        with pytest.raises(StepFailed):
            ctx.step("check", check, problems)

    assert "changes `problems`" in complaint(sandbox, job)[1]


@pytest.mark.parametrize("how", ["alone", "on a thread", "first of two", "last of two"])
def test_changes_are_found_in_async_tasks(app: Dura, sandbox: Sandbox, how: str) -> None:
    async def fill(cart: list[str]) -> None:
        cart.append("tea")

    @app.task
    async def job(ctx: AsyncContext) -> None:
        cart: list[str] = []
        calls: list[Any] = [partial(ctx.step, "fill", fill, cart), partial(ctx.step, "other", int)]
        if how == "alone":
            await calls[0]()
        elif how == "on a thread":
            await ctx.step("fill", cart.append, "tea")
        else:
            await asyncio.gather(*(call() for call in (calls if how == "first of two" else calls[::-1])))

    message = complaint(sandbox, job)[1]
    assert "Step 'fill'" in message
    assert "changes `cart`" in message


def test_objects_that_outlive_the_run_may_change(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    budget, calls = Budget(), 0

    def count() -> None:
        nonlocal calls
        calls += 1

    def swap(budget: Budget) -> None:
        budget.refunds.append(1)
        budget.refunds = [2]

    @app.task
    def job(ctx: Context) -> None:
        same, counting, mailer = budget, count, Mailer(done)
        ctx.step("spend", same.spend)
        ctx.step("swap", lambda: swap(same))
        ctx.step("count", counting)
        ctx.step("mail", mailer.send)

    assert sandbox.check_replay(job).status() == "completed"
    assert (budget.left, calls, done) == (20, 1, ["shop"])


class Client:
    def __init__(self) -> None:
        self.token, self.expires_at, self.is_open = "", 0, False
        self.session: object = None
        self.headers: dict[str, str] = {}
        self.order: str | None = None
        self.spent = 0

    def log_in(self) -> None:
        self.token, self.expires_at = "secret", 3600
        self.headers["Authorization"] = self.token

    def through_a_method(self) -> None:
        if not self.token:
            self.log_in()

    def with_a_flag(self) -> None:
        if self.is_open:
            return
        self.is_open = True

    def with_or(self) -> None:
        self.session = self.session or object()

    def with_hasattr(self) -> None:
        if not hasattr(self, "pool"):
            self.pool = object()

    def place(self) -> None:
        self.through_a_method()
        self.order = "o1"

    def spend(self) -> None:
        if self.spent < 100:
            self.spent += 80 if self.token else 70

    def refund(self) -> str:
        return "refunded" if self.order else "nothing to do"


@pytest.mark.parametrize(
    "use", [Client.through_a_method, Client.with_a_flag, Client.with_or, Client.with_hasattr]
)
def test_a_client_may_log_in_at_its_first_use(app: Dura, sandbox: Sandbox, use: Any) -> None:
    @app.task
    def job(ctx: Context) -> None:
        client = Client()
        ctx.step("first", use, client)
        ctx.step("second", lambda: use(client))

    assert sandbox.check_replay(job).status() == "completed"


def test_a_closure_may_make_its_client_at_its_first_use(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        client = None

        async def use() -> None:
            nonlocal client
            if client is None:
                client = Client()

        await ctx.step("first", use)
        await ctx.step("second", use)

    assert sandbox.check_replay(job).status() == "completed"


@pytest.mark.parametrize("change", [Client.place, Client.spend])
def test_what_a_client_would_not_make_again_is_found(app: Dura, sandbox: Sandbox, change: Any) -> None:
    @app.task
    def job(ctx: Context) -> None:
        client = Client()
        ctx.step("change", change, client)

    assert "changes `client` outside" in complaint(sandbox, job)[1]


def test_a_decision_on_a_lazy_attribute_is_found(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> None:
        client = Client()
        ctx.step("first", client.through_a_method)
        ctx.step("known" if client.token else "unknown", int)

    with pytest.raises(
        ReplayDiverged, match=r"Before, the task called 'known'\. In the replay, it called 'unknown'"
    ):
        sandbox.check_replay(job)


def test_libraries_may_keep_state(app: Dura, sandbox: Sandbox) -> None:
    def work(client: Mock, logger: logging.Logger) -> str:
        client.post("/orders")
        logger.isEnabledFor(logging.DEBUG)
        decimal.setcontext(decimal.Context())
        return str(decimal.Decimal(1) / 4)

    @app.task
    def job(ctx: Context) -> str:
        client, logger = Mock(), logging.Logger("own")
        return ctx.step("work", work, client, logger)

    assert sandbox.check_replay(job).result() == "0.25"


def test_changes_that_the_function_repeats_or_cannot_see_are_fine(app: Dura, sandbox: Sandbox) -> None:
    def fill(cart: list[str]) -> list[str]:
        cart.append("tea")
        return cart

    def as_admin() -> None:
        tenant.reset(tenant.set("admin"))

    @app.task
    def job(ctx: Context) -> list[str]:
        cart: list[str] = []
        cart = ctx.step("assigned", fill, cart)
        cart[:] = ctx.step("copied back", fill, cart)
        ctx.step("on a copy", fill, list(cart))
        tenant.set("acme")
        ctx.step("restored", as_admin)
        return cart

    assert sandbox.check_replay(job).result() == ["tea", "tea"]


def test_branches_may_collect_results_between_steps(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        results: list[int] = []

        async def branch(number: int) -> None:
            results.append(await ctx.step(f"s{number}", lambda: number + 0 * len(results)))

        await asyncio.gather(*map(branch, range(3)))
        return sorted(results)

    assert sandbox.check_replay(job).result() == [0, 1, 2]
