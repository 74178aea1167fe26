"""How failures are logged."""

import asyncio
import logging
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, RetryAfter, Step, StepFailed
from dura.testing import Sandbox
from support.processes.waiting import wait_until


def test_a_step_that_fails_for_good_is_a_warning_and_a_task_an_error_both_with_their_exceptions(
    app: Dura, sandbox: Sandbox, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task
    def broken(ctx: Context) -> None:
        ctx.step(Step("call", attempts=1), call)

    @app.task
    def refused() -> None:
        raise GiveUp("not approved")

    def call() -> None:
        raise ConnectionError("away")

    broken.spawn()
    refused.spawn()
    sandbox.drain()
    logged = [(record.getMessage().partition(": ")[2], bool(record.exc_info)) for record in caplog.records]
    assert [trace for _, trace in logged] == [True, True, True]
    assert [record.levelname for record in caplog.records] == ["WARNING", "ERROR", "ERROR"]
    assert logged[0][0].endswith("failed permanently: ConnectionError: away")
    assert logged[2][0].endswith("failed permanently: GiveUp: not approved")


def test_an_exception_without_a_message_is_named_by_its_type(
    app: Dura, sandbox: Sandbox, caplog: pytest.LogCaptureFixture
) -> None:
    def call() -> None:
        raise KeyError

    @app.task(attempts=2)
    def broken(ctx: Context) -> None:
        with suppress(StepFailed):
            ctx.step(Step("call", attempts=1), call)
        raise ValueError

    broken.spawn()
    sandbox.advance(60)
    assert [line.rpartition(": ")[2] for line in caplog.messages] == ["KeyError", "ValueError", "ValueError"]


@pytest.mark.combining(2)
@pytest.mark.parametrize("error", [ConnectionError("away"), RetryAfter(30)], ids=["failure", "pause"])
@pytest.mark.parametrize("place", ["step", "between steps", "without a context"])
@pytest.mark.parametrize("cancels", [False, True], ids=["goes on", "cancelled"])
def test_a_next_attempt_is_announced_only_if_it_comes(app, sandbox, caplog, error, place, cancels):
    calls = []

    def call():
        calls.append("called")
        if len(calls) == 1:
            if cancels:
                # On another thread, it comes from outside of the task.
                with ThreadPoolExecutor() as outside:
                    outside.submit(handle.cancel).result()
            raise error

    @app.task
    def with_context(ctx: Context) -> None:
        ctx.step("call", call) if place == "step" else call()

    handle = (app.task(call) if place == "without a context" else with_context).spawn()
    with caplog.at_level(logging.INFO):
        sandbox.advance(60)
    assert handle.status() == ("cancelled" if cancels else "completed")
    assert bool(re.search("(next attempt is|tried again) in", caplog.text)) is not cancels
    assert ("cancelled" in " ".join(caplog.messages)) is cancels


def test_an_undo_step_of_a_cancelled_task_announces_its_next_attempt(app, sandbox, caplog):
    calls = []

    def refund():
        calls.append("refund")
        if len(calls) == 1:
            raise ConnectionError("away")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        ctx.sleep("wait", 3600)

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(60)
    assert (handle.status(), len(calls)) == ("cancelled", 2)
    assert "attempt 1 of 5; the next attempt is in 1 s" in caplog.text


def test_an_async_step_that_is_interrupted_by_a_cancellation_is_no_warning(path, caplog):
    app, began = Dura(path), threading.Event()

    async def call():
        began.set()
        await asyncio.sleep(3600)

    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("call", call)

    with caplog.at_level(logging.INFO), app.workers(1):
        handle = job.spawn()
        assert began.wait(60)
        handle.cancel()
        wait_until(lambda: handle.status() == "cancelled")
    about_it = [(each.levelname, each.message) for each in caplog.records if each.message.startswith("job: ")]
    assert about_it == [("INFO", f"job: task {handle.task_id} stopped, because it is cancelled")]


def test_an_undo_step_that_is_interrupted_by_the_stop_of_the_pool_is_a_warning(path, caplog):
    app, began = Dura(path), threading.Event()

    async def refund():
        began.set()
        await asyncio.sleep(3600)

    @app.task
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", refund)
        await ctx.sleep("wait", 3600)

    with app.workers(1, grace=0):
        handle = job.spawn()
        wait_until(lambda: handle.status() == "sleeping")
        handle.cancel()
        assert began.wait(60)
    assert f"job: task {handle.task_id} was returned to the queue unfinished" in caplog.messages
