"""Limits and undo steps that are accepted, but cannot do what they were written for."""

import asyncio
from dataclasses import dataclass
from functools import partial, wraps

import pytest

from dura import AsyncContext, Context, InvalidValue, Limit, Rate, TaskFailed


@dataclass
class Order:
    shop: str

    def tenant(self) -> str:
        return self.shop

    @property
    def label(self) -> str:
        return f"<bound method {self.shop}>"


async def refund() -> None: ...


@wraps(refund)
def refund_and_wait() -> None:
    asyncio.run(refund())


@pytest.mark.parametrize(
    ("field", "is_method"),
    [("order.tenant", True), ("order.shop.lower", True), ("order.label", False), ("order.shop", False)],
)
def test_key_that_names_a_method_is_refused(app, field, is_method):
    @app.task(limit=Limit(f"shop:{{{field}}}", 1))
    def ship(order: Order) -> str:
        return order.shop

    if is_method:
        with pytest.raises(InvalidValue, match="refers to the method") as caught:
            ship.spawn(Order("north"))
        assert "north" not in str(caught.value)
    else:
        assert ship.spawn(Order("north")).result() == "north"


@pytest.mark.parametrize("undo", [refund, partial(refund)])
def test_async_undo_function_of_an_ordinary_task_is_refused_before_the_charge(app, done, undo):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", undo)
        ctx.step("charge", done.append, "charge")

    with pytest.raises(TaskFailed, match="the function of step 'refund' is async"):
        order.spawn().result()
    assert done == []


def test_ordinary_wrapper_of_an_async_undo_function_is_accepted(app):
    @app.task
    def order(ctx: Context) -> str:
        ctx.on_failure("refund", refund_and_wait)
        return "shipped"

    assert order.spawn().result() == "shipped"


def test_async_exit_function_of_an_ordinary_task_is_refused_before_the_block(app, done):
    @app.task
    def order(ctx: Context) -> None:
        with ctx.on_exit("refund", refund):
            done.append("block")

    with pytest.raises(TaskFailed, match="the function of step 'refund' is async"):
        order.spawn().result()
    assert done == []


def test_async_task_may_have_an_async_undo_function(app):
    @app.task
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", refund)

    assert order.spawn().result() is None


@pytest.mark.parametrize(
    "option", [{"limit": Limit("crm", 1)}, {"rate": Rate("crm", 1, per=1)}], ids=["limit", "rate"]
)
def test_task_with_a_limit_or_a_rate_is_refused_as_the_function_of_a_step(app, sandbox, done, option):
    @app.task(**option)
    def push() -> None:
        done.append("pushed")

    @app.task
    def sync(ctx: Context, follows_advice: bool) -> None:
        push.spawn().result() if follows_advice else ctx.step("push", push)

    with pytest.raises(TaskFailed, match="Spawn the task and wait"):
        sync.spawn(follows_advice=False).result()
    sync.spawn(follows_advice=True).result()
    assert done == ["pushed"]


def test_step_that_has_finished_is_replayed_after_its_function_has_got_a_limit(app, sandbox):
    push = app.task(name="push")(lambda: None)

    @app.task
    def sync(ctx: Context) -> None:
        ctx.step("push", push)
        ctx.sleep("rest", 60)

    handle = sync.spawn()
    sandbox.drain()
    push = app.task(name="limited push", limit=Limit("crm", 1))(lambda: None)
    sandbox.advance(60)
    assert handle.status() == "completed"
