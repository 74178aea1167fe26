"""The types that a type checker infers are those that arrive. mypy checks this file, and the tests check the same at run time."""

import asyncio
from dataclasses import dataclass
from typing import Any, Literal, assert_type

from dura import AsyncContext, Context, Dura, Handle, Step
from dura.testing import Sandbox

app = Dura("types.db")


@dataclass
class Approval:
    granted: bool
    note: str = ""


def charge(order_id: str, cents: int = 5) -> str:
    return f"{order_id}: {cents}"


async def fetch(url: str) -> int:
    await asyncio.sleep(0)
    return len(url)


@app.task
def plain(to: str, count: int = 1) -> int:
    return len(to) * count


@app.task(queue="slow", attempts=3)
def configured(ctx: Context, item: str) -> float:
    assert_type(ctx.step("charge", charge, item), str)
    assert_type(ctx.step(Step("again", attempts=2), charge, item, cents=7), str)
    assert_type(ctx.ask("ship", "Ship it?", timeout=1, default=None), bool | None)
    colour = ctx.ask("colour", "Which?", Literal["red", "blue"], timeout=1, default=None)
    assert_type(colour, Literal["red", "blue"] | None)
    assert_type(ctx.wait_for_event("approved", Approval, timeout=1, default=None), Approval | None)
    handle = ctx.spawn(plain, item, 2)
    assert_type(handle, Handle[int])
    assert_type(handle.result(), int)
    return 1.0


@app.task
async def awaited(ctx: AsyncContext, url: str) -> list[int]:
    size = await ctx.step("fetch", fetch, url)
    assert_type(size, int)
    paid = await ctx.step("charge", charge, url)
    assert_type(paid, str)
    assert_type(await ctx.ask("ship", "Ship it?", Approval, timeout=1, default=None), Approval | None)
    return [size, len(paid)]


def test_results_have_the_inferred_types(sandbox: Sandbox) -> None:
    assert_type(plain("ann", 2), int)
    assert_type(configured.spawn("a"), Handle[float])
    first, second = configured.options(key="k").spawn("a"), awaited.spawn("http")
    sandbox.advance(seconds=10)
    assert_type(first.result(), float)
    assert_type(second.result(), list[int])
    assert (first.result(), second.result()) == (1.0, [4, 7])


def test_handles_of_different_tasks_fit_a_wider_result_type(sandbox: Sandbox) -> None:
    number, sizes = configured.spawn("a"), awaited.spawn("http")
    handles: list[Handle[object]] = [number, sizes]
    sandbox.advance(seconds=10)
    assert [each.result() for each in handles] == [1.0, [4, 7]]


def errors() -> Any:
    """Each line has the error that its comment names. mypy reports a comment that is not needed."""
    plain.spawn(3)  # type: ignore[arg-type]
    configured.spawn("a", "b")  # type: ignore[call-arg]
    configured.spawn(item=5)  # type: ignore[arg-type]
