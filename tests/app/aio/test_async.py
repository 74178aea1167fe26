"""Async tasks share one event loop. Steps in progress are never lost, and code that blocks the loop is logged."""

import asyncio
import logging
import threading

import pytest

from dura import AsyncContext, Dura, GiveUp, Step, StepFailed, TaskFailed
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.stores.stores import Address

pytestmark = [pytest.mark.core, pytest.mark.borrowed]


@pytest.fixture
def real(path: Address) -> Dura:
    """An application with a store of its own and real workers."""
    return Dura(path)


def test_a_step_beside_a_question_is_kept_and_not_repeated(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def order(ctx: AsyncContext) -> tuple[str, bool]:
        return await asyncio.gather(ctx.step("charge", charge), ctx.ask("ship", "Ship it?"))

    async def charge() -> str:
        await asyncio.sleep(0.01)
        done.append("charge")
        return "ch_1"

    handle = order.spawn()
    sandbox.drain()
    assert done == ["charge"]
    app.answer(handle, True)
    assert handle.result() == ("ch_1", True)
    assert done == ["charge"]


def test_a_step_that_fails_waits_for_those_in_progress(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> str:
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("bad", bad))
            slow_step = group.create_task(ctx.step("slow", slow))
        return slow_step.result()

    async def bad() -> None:
        done.append("bad")
        if done.count("bad") < 3:
            raise ConnectionError("away")

    async def slow() -> str:
        await asyncio.sleep(0.02)
        done.append("slow")
        return "slow"

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == "slow"
    assert sorted(map(str, done)) == ["bad", "bad", "bad", "slow"]


def test_the_last_attempt_of_a_step_can_be_caught(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> str:
        ctx.on_failure("undo", done.append, "undone")
        try:
            await ctx.step(Step("call", attempts=2, timeout=0.01), asyncio.sleep, 30)
        except StepFailed as error:
            done.append(error.kind)
        raise GiveUp("enough")

    handle = job.spawn()
    sandbox.advance(minutes=1)
    with pytest.raises(TaskFailed, match="GiveUp: enough"):
        handle.result()
    assert done.count("undone") == 1
    assert "StepTimeout" in done


def test_many_tasks_wait_at_the_same_time(real: Dura) -> None:
    together, arrived = asyncio.Event(), []

    @real.task
    async def job(number: int) -> int:
        arrived.append(number)
        if len(arrived) == 50:
            together.set()
        await together.wait()
        return number

    with real.workers(2, concurrency=50):
        handles = [job.spawn(number) for number in range(50)]
        assert [handle.result(timeout=60) for handle in handles] == list(range(50))


def test_a_call_that_blocks_the_loop_is_named_and_loses_no_lease(
    real: Dura, caplog: pytest.LogCaptureFixture
) -> None:
    release = threading.Event()

    @real.task
    async def blocks() -> str:
        release.wait(60)
        return "ended"

    @real.task
    async def other() -> str:
        await asyncio.sleep(0)
        return "ended"

    with caplog.at_level(logging.WARNING), real.workers(2):
        handles = [blocks.spawn(), other.spawn()]
        wait_until(lambda: "has been blocked" in caplog.text)
        assert "release.wait(60)" in caplog.text
        release.set()
        assert [handle.result(timeout=60) for handle in handles] == ["ended", "ended"]


def test_a_pool_that_stops_gives_back_what_does_not_end(real: Dura, done: list[object]) -> None:
    began = threading.Event()

    @real.task
    async def job() -> None:
        began.set()
        done.append("begins")
        if len(done) == 1:
            await asyncio.sleep(3600)

    with real.workers(1, grace=0.1):
        handle = job.spawn()
        assert began.wait(60)
    assert handle.status() == "pending"
    with real.workers(1):
        handle.result(timeout=60)
    assert done == ["begins", "begins"]


def test_a_run_that_is_claimed_again_while_it_cleans_up_frees_its_place(
    real: Dura, done: list[object]
) -> None:
    again, met = threading.Event(), threading.Event()

    @real.task
    async def job(ctx: AsyncContext) -> None:
        done.append("begins")
        if len(done) == 2:
            again.set()
        try:
            await ctx.wait_for_event("go")
        finally:
            await asyncio.to_thread(again.wait, 60)

    @real.task
    async def meets() -> None:
        done.append("meets")
        if done.count("meets") == 2:
            met.set()
        await asyncio.to_thread(met.wait, 60)

    with real.workers(2, concurrency=2):
        parked = job.spawn()
        wait_until(lambda: parked.status() == "sleeping")
        real.emit("go")
        parked.result(timeout=60)
        for handle in [meets.spawn(), meets.spawn()]:
            handle.result(timeout=60)
    assert done == ["begins"] * 2 + ["meets"] * 2
