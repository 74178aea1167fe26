"""Async tasks leave their event loop free for others. A fixture checks that in each test of this folder."""

import asyncio
from contextvars import Context, copy_context
from functools import partial

import pytest

from dura import AsyncContext, raise_if_cancelled
from dura.app.async_handler import AsyncHandler
from support.processes.waiting import wait_until
from support.stores.pools import hurry


@pytest.fixture(autouse=True)
def _hurried(monkeypatch):
    hurry(monkeypatch)


@pytest.fixture
def reads_on_loop(real, monkeypatch):
    """Has an item for each read on an event loop, also for those that the fixture allows."""
    found, read = [], real.engine.database.read

    def watched(query):
        if asyncio._get_running_loop() is not None:
            found.append(query)
        return read(query)

    monkeypatch.setattr(real.engine.database, "read", watched)
    return found


@pytest.mark.parametrize("reads_ahead", [True, False])
def test_the_key_of_a_later_round_is_read_ahead_or_the_fixture_notices(
    app, done, loop_blockers, monkeypatch, reads_ahead
):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        done.append(ctx.step_key("charge"))
        if len(done) == 1:
            await ctx.restart()

    if not reads_ahead:
        monkeypatch.setattr(AsyncHandler, "_read_ahead", lambda *_: None)
    job.spawn().result()
    assert len(set(done)) == 2
    assert loop_blockers == (set() if reads_ahead else {"BaseContext.step_key"})
    loop_blockers.clear()


def test_the_due_time_comes_with_the_claim(real, done, reads_on_loop):
    def due_time(ctx):
        return ctx.scheduled_for

    @real.task
    async def job(ctx: AsyncContext) -> None:
        done.append(due_time(ctx))

    handle, due = job.spawn(), real.engine.database.now()
    real.engine.database.write(lambda tx: tx.execute("UPDATE tasks SET scheduled_for = ?", (due,)))
    with real.workers(1):
        handle.result()
    assert (done, reads_on_loop) == ([real.engine.now()], [])


def test_a_step_that_never_awaits_hears_of_its_cancellation_from_the_pool(real, done, reads_on_loop):
    async def work() -> None:
        raise_if_cancelled()
        done.append(len(reads_on_loop))
        try:
            wait_until(raise_if_cancelled)
        except BaseException as error:
            done.append(type(error).__name__)
            raise

    @real.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("work", work)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        handle.cancel()
        wait_until(lambda: len(done) == 2)
    assert done == [0, "WorkCancelled"]


def test_a_cancellation_through_anyio_takes_few_turns_of_the_loop(app):
    anyio = pytest.importorskip("anyio")
    ticks = []

    def tick():
        ticks.append(asyncio.get_running_loop().call_soon(tick))

    async def wait(cancel) -> None:
        tick()  # The run does not observe the callbacks of a step.
        cancel()
        await asyncio.Event().wait()

    @app.task
    async def job(ctx: AsyncContext) -> int:
        with anyio.CancelScope() as scope:
            loop, variables = asyncio.get_running_loop(), copy_context()
            await ctx.step("call", wait, partial(loop.call_soon, scope.cancel, context=variables))
        ticks[-1].cancel()
        return len(ticks)

    # A sandbox writes on the loop's own thread, so the count does not depend on the machine's speed.
    assert job.spawn().result() < 500


def test_a_consumer_that_starts_in_an_empty_context_spawns_no_children(real):
    @real.task
    def mail() -> None:
        pass

    async def consume():
        return (await mail.aspawn()).task_id

    async def start() -> str:
        return await asyncio.create_task(consume(), context=Context())

    @real.task
    async def job(ctx: AsyncContext) -> str:
        return await ctx.step("start", start)

    with real.workers(1):
        assert real.info(job.spawn().result()).parent_id is None
