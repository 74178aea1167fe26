"""Threads and asyncio tasks that inherit the context variables of a run, and go on after it."""

import asyncio
from contextvars import copy_context

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Step, TaskFailed
from dura.app.execution.calling_code import CallingCode
from dura.testing import Sandbox


class Shop:
    """An application whose shared helper runs in the context of the code that has started it."""

    def __init__(self, tmp_path):
        self.app = Dura(tmp_path / "unused.db")
        self.mails, self.effects, self.inherited = [], [], None

        @self.app.task
        def mail(number: int) -> None:
            self.mails.append(number)

        self.mail = mail

    def start(self) -> None:
        self.inherited = self.inherited or copy_context()

    def notify(self, number: int) -> None:
        self.start()
        self.inherited.run(self.mail.spawn, number)


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path)


@pytest.mark.parametrize("kind", ["step", "async step", "between steps", "no context", "failed", "parked"])
def test_a_helper_that_has_outlived_its_run_spawns_ordinary_tasks(shop, kind):
    def in_step(ctx: Context) -> None:
        ctx.step("start", shop.start)
        if kind == "parked":
            ctx.wait_for_event("never")

    async def in_async_step(ctx: AsyncContext) -> None:
        await ctx.step("start", shop.start)

    def between_steps(ctx: Context) -> None:
        shop.start()

    def plain() -> None:
        shop.start()
        if kind == "failed":
            raise GiveUp("no")

    functions = {
        "async step": in_async_step,
        "between steps": between_steps,
        "no context": plain,
        "failed": plain,
    }
    first = shop.app.task(functions.get(kind, in_step))

    @shop.app.task
    def order(ctx: Context, number: int) -> str:
        ctx.step("notify", shop.notify, number)
        return "shipped"

    with Sandbox() as sandbox:
        first.spawn()
        sandbox.drain()
        orders = [order.spawn(7), order.spawn(7)]
        sandbox.drain()
        assert [each.result() for each in orders] == ["shipped"] * 2
    assert shop.mails == [7, 7]


def test_a_spawn_is_not_lost_if_the_run_ends_during_the_call(shop, monkeypatch):
    @shop.app.task
    def first(ctx: Context) -> None:
        ctx.step("start", shop.start)

    with Sandbox() as sandbox:
        first.spawn()
        sandbox.drain()
        # The call finds the run alive at first, and the store then refuses its claim.
        answers, is_outlived = [False], CallingCode.is_outlived
        monkeypatch.setattr(
            CallingCode, "is_outlived", lambda code: answers.pop() if answers else is_outlived(code)
        )
        shop.notify(1)
        sandbox.drain()
    assert shop.mails == [1]


@pytest.mark.parametrize(
    "where", ["step", "function", "async step", "async function", "task group", "undo step"]
)
def test_the_stop_of_another_run_is_a_failure(shop, where):
    @shop.app.task
    def parked(ctx: Context) -> None:
        shop.start()  # A replay starts it again, so it stays fenced.
        ctx.wait_for_event("never")

    async def notify() -> None:
        shop.notify(1)

    def ordinary(ctx: Context) -> None:
        if where == "undo step":
            ctx.on_failure("tell", shop.notify, 1)
            raise GiveUp("no")
        ctx.step(Step("notify", attempts=1), shop.notify, 1) if where == "step" else shop.notify(1)
        ctx.step("ship", shop.effects.append, "ship")

    async def asynchronous(ctx: AsyncContext) -> None:
        if where == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(notify())
        else:
            await (ctx.step(Step("notify", attempts=1), notify) if where == "async step" else notify())
        await ctx.step("ship", shop.effects.append, "ship")

    order = shop.app.task(attempts=2)(
        ordinary if where in ("step", "function", "undo step") else asynchronous
    )
    with Sandbox() as sandbox:
        parked.spawn()
        sandbox.drain()
        handle = order.spawn()
        for _ in range(6):
            sandbox.advance("1h")
        assert handle.status() == "failed"
        with pytest.raises(TaskFailed, match="that task's run has ended"):
            handle.result()
    assert shop.effects == shop.mails == []
