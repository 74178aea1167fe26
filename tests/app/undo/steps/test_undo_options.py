"""`on_failure` and `on_exit` take a `Step`, so that an undo step can outlast an outage."""

import asyncio
import threading
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, GiveUp, Rate, RetryStrategy, Step, current_context
from support.scenarios.kinds import both_kinds, task_of


def reason_of(handle):
    return (handle.info().failure_reason or {}).get("type")


@both_kinds
@pytest.mark.parametrize("end", ["GiveUp", "cancel", "DeadlineExceeded"])
def test_a_refund_outlasts_an_outage(sandbox, app, done, kind, end):
    back_at = app.engine.now() + timedelta(minutes=30)

    def refund() -> None:
        if app.engine.now() < back_at:
            raise ConnectionError
        done.append("refund")

    @task_of(app, kind, deadline=600)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        (ctx if kind == "async" else ctx._ctx).scope("bank").on_failure(Step("refund", attempts=50), refund)
        if end == "GiveUp":
            raise GiveUp("no")
        await ctx.wait_for_event("never")

    handle = order.spawn()
    sandbox.drain()
    if end == "cancel":
        handle.cancel()
    sandbox.advance(minutes=25)
    assert done == []
    sandbox.advance(minutes=15)
    assert done == ["refund", "release"]
    assert handle.status() == "cancelled" if end == "cancel" else reason_of(handle) == end


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("place", ["undo", "exit", "exit among undo steps"])
@pytest.mark.parametrize(("give_up_on", "seconds"), [((), [0, 10, 20]), (ConnectionError, [0])])
def test_the_options_set_the_attempts(sandbox, app, done, kind, place, give_up_on, seconds):
    retry = RetryStrategy(kind="fixed", base_seconds=10, jitter_factor=0)
    step = Step("refund", attempts=3, retry=retry, give_up_on=give_up_on)
    began = app.engine.now()

    def refund() -> None:
        done.append(round((app.engine.now() - began).total_seconds()))
        raise ConnectionError

    def ordinary(ctx: Context) -> None:
        if place == "undo":
            ctx.on_failure(step, refund)
            raise OSError
        with ctx.on_exit(step, refund):
            if place != "exit":
                raise OSError

    async def awaited(ctx: AsyncContext) -> None:
        if place == "undo":
            ctx.on_failure(step, refund)
            raise OSError
        async with ctx.on_exit(step, refund):
            if place != "exit":
                raise OSError

    handle = app.task(attempts=1, ask_before_undo=False)(awaited if kind == "async" else ordinary).spawn()
    sandbox.advance(minutes=10)
    assert (done, reason_of(handle)) == (seconds, "ConnectionError" if place == "exit" else "UndoFailed")


def test_an_undo_step_that_hangs_is_tried_again_after_its_timeout(sandbox, app, done):
    released, timeouts = threading.Event(), iter([60, 0.05])

    def refund() -> None:
        if current_context().current_step.attempt == 1:
            released.wait(60)
        else:
            done.append("refund")

    @app.task
    async def order(ctx: AsyncContext) -> None:
        # The second call of the function makes the first attempt.
        ctx.on_failure(Step("refund", timeout=next(timeouts, 60)), refund)
        raise GiveUp("no")

    handle = order.spawn()
    try:
        sandbox.advance(minutes=1)
        assert (done, reason_of(handle)) == (["refund"], "GiveUp")
    finally:
        released.set()


def test_the_timeout_interrupts_the_async_step_of_a_block(sandbox, app):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with ctx.on_exit(Step("stop", attempts=1, timeout=0.01), asyncio.Event().wait):
            pass

    handle = job.spawn()
    sandbox.drain()
    assert reason_of(handle) == "StepTimeout"


@pytest.mark.parametrize("call", ["on_failure", "on_exit"])
@pytest.mark.parametrize(
    "option", [{"once": True}, {"rate": Rate("bank", 1, per=1)}, {"was": "a"}, {"returns": int}]
)
def test_other_options_are_refused_at_the_registration(sandbox, app, done, call, option):
    @app.task
    def order(ctx: Context) -> None:
        getattr(ctx, call)(Step("refund", **option), done.append, "refund")
        ctx.step("charge", done.append, "charge")

    handle = order.spawn()
    sandbox.drain()
    assert f"'refund' cannot have {next(iter(option))}" in handle.info().failure_reason["message"]
    assert done == []
