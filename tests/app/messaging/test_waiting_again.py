"""A task may wait for an event again after a wait that has ended without it."""

import asyncio
from contextlib import suppress

import pytest

from dura import AsyncContext, EventTimeout, GiveUp
from dura.testing import check_deploy
from support.scenarios.kinds import both_kinds, task_of


async def with_default(ctx):
    return await ctx.wait_for_event("approved", timeout="1h", default=None)


async def with_exception(ctx):
    with suppress(EventTimeout):
        return await ctx.wait_for_event("approved", timeout="1h")


async def with_timer(ctx):
    with suppress(TimeoutError):
        async with asyncio.timeout(3600):
            return await ctx.wait_for_event("approved")


async def with_race(ctx):
    waiting = asyncio.ensure_future(ctx.wait_for_event("approved"))
    await asyncio.wait([waiting], timeout=3600)
    return None if waiting.cancel() else waiting.result()


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize(
    ("kind", "wait"),
    [
        ("ordinary", with_default), ("ordinary", with_exception), ("async", with_default),
        ("async", with_exception), ("async", with_timer), ("async", with_race),
    ],
)  # fmt: skip
def test_a_task_reminds_until_the_event_comes(app, sandbox, done, kind, wait, is_refused):
    @task_of(app, kind)
    async def release(ctx: AsyncContext) -> None:
        for hour in range(9):
            if by := await wait(ctx):
                break
            await ctx.step(f"remind {hour}", done.append, "reminder")
        ctx.on_failure("withdraw", done.append, "withdraw")
        await ctx.step("publish", done.append, by)
        if is_refused:
            raise GiveUp("broken")

    handle = release.spawn()
    sandbox.advance(minutes=150)
    assert check_deploy(app).findings == ()
    app.emit("approved", "ada")
    sandbox.drain()
    assert handle.status() == ("failed" if is_refused else "completed")
    assert done == ["reminder", "reminder", "ada", *["withdraw"] * is_refused]


@both_kinds
def test_a_wait_after_the_event_has_come_fails_the_task(app, sandbox, done, kind):
    @task_of(app, kind)
    async def dispatch(ctx: AsyncContext) -> None:
        for number in range(5):
            parcel = await ctx.wait_for_event("packed", timeout="1h", default="none")
            await ctx.step(f"ship {number}", done.append, parcel)

    handle = dispatch.spawn()
    sandbox.advance(minutes=90)
    app.emit("packed")
    sandbox.advance(hours=5)
    assert (handle.status(), done) == ("failed", ["none", None])
    assert "An event happens only once" in handle.info().failure_reason["message"]
