"""Async tasks with several branches: whatever ends the run, no step is repeated or lost, and no branch waits for ever."""

import asyncio
import gc
import sys
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from dura import AsyncContext, ClaimedTask, Context, Dura, EventTimeout, Step, TaskFailed
from dura.testing import Sandbox
from dura.workers.aio.async_runs import AsyncRuns
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import Address

pytestmark = [pytest.mark.core, pytest.mark.borrowed]


@pytest.fixture
def real(path: Address) -> Dura:
    """An application with a store of its own and real workers."""
    return Dura(path)


def test_steps_beside_a_wait_run_once_in_each_of_many_tasks(real: Dura, done: list[object]) -> None:
    @real.task
    async def job(ctx: AsyncContext, number: int) -> None:
        await ctx.step("first", asyncio.sleep, 0)
        await asyncio.gather(ctx.step("charge", charge, number), ctx.wait_for_event("go"))

    async def charge(number: int) -> None:
        done.append(number)

    with real.workers(2, concurrency=20):
        handles = [job.spawn(number) for number in range(100)]
        wait_until(lambda: len(done) >= 100)
        real.emit("go")
        for handle in handles:
            handle.result(timeout=60)
    assert sorted(map(str, done)) == sorted(map(str, range(100)))


def test_a_step_that_fails_for_good_in_a_task_group_fails_the_task_at_once(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("charge", charge))
            group.create_task(ctx.step(Step("bad", attempts=1), bad))

    async def bad() -> None:
        raise ValueError("no stock")

    async def charge() -> None:
        done.append("charge")
        await asyncio.sleep(0.05)

    handle = job.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match="ValueError: no stock"):
        handle.result()
    assert done == ["charge"]


def test_the_first_of_two_branches_ends_a_task_while_the_other_waits(app: Dura) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> str:
        branches = [
            asyncio.create_task(ctx.ask("stop", "Stop?")),
            asyncio.create_task(ctx.step("work", asyncio.sleep, 0.01)),
        ]
        await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        return "worked"

    assert job.spawn().result() == "worked"


def test_several_branches_wait_for_one_task(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def child() -> int:
        return 1

    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        handle = await child.aspawn()
        await ctx.sleep("until it has ended", 1)
        return list(await asyncio.gather(handle.aresult(), handle.aresult()))

    handle = job.spawn()
    sandbox.advance(seconds=1)
    assert handle.result() == [1, 1]


def test_branches_that_take_turns_end(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        lock = asyncio.Lock()

        async def branch(number: int) -> None:
            async with lock:
                await ctx.sleep(f"pause {number}", 10)
                await ctx.step(f"step {number}", done.append, number)

        await asyncio.gather(*map(branch, range(4)))

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.status() == "completed"
    assert done == [0, 1, 2, 3]


def test_an_event_reaches_its_branch_while_another_one_executes_a_step(
    real: Dura, done: list[object]
) -> None:
    release = threading.Event()

    @real.task
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("long", release.wait, 60), branch(ctx))

    async def branch(ctx: AsyncContext) -> None:
        done.append(await ctx.wait_for_event("go"))
        release.set()

    with real.workers(1):
        handle = job.spawn()
        real.emit("go", "went")
        handle.result(timeout=60)
    assert done == ["went"]


def test_all_branches_are_undone(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.wait_for_event("never"), branch(ctx))

    async def branch(ctx: AsyncContext) -> None:
        for number in range(3):
            await ctx.step(f"book {number}", done.append, number)
            ctx.on_failure(f"undo {number}", done.append, f"undo {number}")
        await ctx.ask("good", "Is it good?")

    handle = job.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert handle.status() == "cancelled"
    assert done == [0, 1, 2, "undo 2", "undo 1", "undo 0"]


def test_a_step_on_a_thread_ends_before_a_cancelled_task_is_undone(real: Dura, done: list[object]) -> None:
    began, release = threading.Event(), threading.Event()

    def slow() -> None:
        began.set()
        release.wait(60)
        done.append("charged")

    @real.task
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refunded")
        await ctx.step("charge", slow)
        await ctx.step("next", done.append, "next")

    with real.workers(2):
        handle = job.spawn()
        assert began.wait(60)
        handle.cancel()
        real.engine.get_task(handle.task_id)
        release.set()
        with pytest.raises(TaskFailed, match="was cancelled"):
            handle.result(timeout=60)
    assert done == ["charged", "refunded"]


def test_a_cancelled_step_cleans_up_before_the_task_is_undone(real: Dura, done: list[object]) -> None:
    began = threading.Event()

    @real.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.on_failure("undo", done.append, "undone")
        await ctx.step("long", long)

    async def long() -> None:
        began.set()
        try:
            await asyncio.sleep(3600)
        finally:
            # Longer than the pauses at which the pool looks for cancelled tasks.
            await asyncio.sleep(0.5)
            done.append("clean")

    with real.workers(1):
        handle = job.spawn()
        assert began.wait(60)
        handle.cancel()
        with pytest.raises(TaskFailed):
            handle.result(timeout=60)
    assert done == ["clean", "undone"]


def test_a_stopping_pool_keeps_the_result_of_a_thread_and_begins_no_other_step(
    real: Dura, monkeypatch: pytest.MonkeyPatch, done: list[object]
) -> None:
    began, interrupted = threading.Event(), threading.Event()
    interrupt = AsyncRuns.interrupt

    def noted(runs: AsyncRuns, tasks: list[ClaimedTask]) -> None:
        interrupt(runs, tasks)
        if tasks:
            interrupted.set()

    monkeypatch.setattr(AsyncRuns, "interrupt", noted)

    def slow() -> None:
        began.set()
        interrupted.wait(60)
        done.append("slow")

    @real.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("slow", slow)
        await ctx.step("next", done.append, "next")

    with real.workers(1, grace=0.1):
        handle = job.spawn()
        assert began.wait(60)
    assert done == ["slow"]
    with real.workers(1):
        handle.result(timeout=60)
    assert done == ["slow", "next"]


def test_a_task_that_exits_fails_and_leaves_others_alone(real: Dura) -> None:
    @real.task(attempts=1)
    async def leaves() -> None:
        await asyncio.gather(exits())

    async def exits() -> None:
        sys.exit(3)

    @real.task
    async def other() -> str:
        return "ended"

    with real.workers(1):
        with pytest.raises(TaskFailed, match="SystemExit: 3"):
            leaves.spawn().result(timeout=60)
        assert other.spawn().result(timeout=60) == "ended"


def test_a_function_on_a_thread_may_raise_stop_iteration(app: Dura) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("next", attempts=1), next, iter(()))

    with pytest.raises(TaskFailed, match="StopIteration"):
        job.spawn().result()


def test_a_function_that_returns_a_coroutine_has_a_timeout(app: Dura) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("long", attempts=1, timeout=0.05), lambda: asyncio.sleep(3600))

    with pytest.raises(TaskFailed, match="StepTimeout"):
        job.spawn().result()


def test_a_step_returns_the_type_of_its_function_the_first_time_too(app: Dura) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> bool:
        return isinstance(await ctx.step("when", when), datetime)

    async def when() -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC)

    assert job.spawn().result()


def test_a_step_that_nobody_awaits_is_finished(
    real: Dura, done: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    @real.task
    async def job(ctx: AsyncContext) -> str:
        kept.append(asyncio.create_task(ctx.ask("never", "Never?")))
        kept.append(asyncio.create_task(ctx.step("mail", mail)))
        await began.wait()
        return "ended"

    async def mail() -> None:
        began.set()
        await asyncio.sleep(0.1)
        done.append("mail")

    began, kept = asyncio.Event(), list[asyncio.Task[object]]()
    gc.collect()  # Earlier tests may have left asyncio tasks behind.
    caplog.clear()
    with real.workers(1):
        assert job.spawn().result(timeout=60) == "ended"
    assert done == ["mail"]
    kept.clear()
    gc.collect()
    assert "destroyed" not in caplog.text


def test_a_function_that_catches_everything_does_not_keep_its_place(real: Dura) -> None:
    @real.task
    async def stubborn(ctx: AsyncContext) -> None:
        for number in range(3):
            with suppress(BaseException):
                await ctx.sleep(f"pause {number}", 0.01)

    with real.workers(1, concurrency=1):
        stubborn.spawn().result(timeout=60)


@both_kinds
def test_what_happened_before_the_deadline_is_undone(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    def charge() -> None:
        done.append("charge")
        sandbox.now += timedelta(hours=1)

    @task_of(app, kind, deadline=10)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("charge", charge)
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step("next", done.append, "next")

    handle = job.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    assert done == ["charge", "refund"]


def test_an_ordinary_task_may_run_async_code_that_spawns_and_waits(app: Dura) -> None:
    @app.task
    def child() -> int:
        return 4

    @app.task
    def job(ctx: Context) -> int:
        return asyncio.run(parent())

    async def parent() -> int:
        return await (await child.aspawn()).aresult()

    assert job.spawn().result() == 4


def test_a_test_is_told_what_a_task_waits_for(app: Dura) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.ask("ship", "Ship it?")

    handle = job.spawn()
    with pytest.raises(EventTimeout, match=r"Move the clock.*answer the task's question"):
        handle.result()
    with pytest.raises(EventTimeout, match=r"Move the clock.*answer the task's question"):
        asyncio.run(handle.aresult())


def test_the_winner_of_a_race_stays_the_same_in_every_run(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def order(ctx: AsyncContext) -> str:
        ask = asyncio.ensure_future(ctx.ask("ok", "Ship?"))
        left = asyncio.ensure_future(ctx.wait_for_event("left"))
        await asyncio.wait([ask, left], return_when=asyncio.FIRST_COMPLETED)
        winner = "shipped" if ask.done() else "cancelled"
        await ctx.step(f"tell {winner}", done.append, winner)
        await ctx.sleep("later", 60)
        await ctx.sleep("much later", 60)
        return winner

    handle = order.spawn()
    sandbox.drain()
    app.emit("left")
    sandbox.drain()
    app.answer(handle, True)
    sandbox.advance(minutes=5)
    assert handle.result() == "cancelled"
    assert done == ["cancelled"]
