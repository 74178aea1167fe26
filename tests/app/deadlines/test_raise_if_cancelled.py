"""`raise_if_cancelled` ends work that nobody wants any more, and no other work."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context as Variables
from contextvars import copy_context
from types import SimpleNamespace

import pytest

from dura import AsyncContext, Context, Step, StoreError, TaskFailed, current_context, raise_if_cancelled
from dura.app.execution.aio import driver
from dura.app.execution.failures import cancellation
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.pools import hurry


@pytest.fixture(autouse=True)
def _hurried(monkeypatch):
    hurry(monkeypatch)
    monkeypatch.setattr(driver, "_CLEAN_UP_SECONDS", 0.01)


def as_operator(action, **options):
    """Act on the executing task from outside of it."""
    Variables().run(action, current_context().task_id, **options)


def check(done, what):
    with suppress(Exception):
        raise_if_cancelled()
    done.append(what)


def cancel_and_check(app, done, **options):
    check(done, "began")
    if done.count("began") == 1:
        as_operator(app.engine.cancel_task, **options)
    check(done, "finished")


def work_until_stopped(done):
    done.append("began")
    try:
        wait_until(raise_if_cancelled)
    except BaseException as error:
        done.append(type(error).__name__)
        raise


def end_of(handle):
    with suppress(TaskFailed):
        handle.result()
    return handle.status()


@both_kinds
def test_cancellation_stops_the_step_but_not_its_undo_step(app, kind, done):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("tidy", check, done, "undone")
        await ctx.step("work", cancel_and_check, app, done)

    assert end_of(job.spawn()) == "cancelled"
    assert done == ["began", "undone"]


@both_kinds
def test_requeue_repeats_a_step_whose_thread_pool_swallowed_the_stop(app, kind, done):
    def work() -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(copy_context().run, cancel_and_check, app, done)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("work", work)

    handle = job.spawn()
    assert end_of(handle) == "cancelled"
    app.engine.requeue_task(handle.task_id)
    assert end_of(handle) == "completed"
    assert done == ["began", "began", "finished"]


@both_kinds
def test_stopped_step_with_once_is_asked_about(app, sandbox, kind, done):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("work", once=True), cancel_and_check, app, done)

    handle = job.spawn()
    sandbox.advance(minutes=5)
    assert [each.task_id for each in app.engine.open_questions()] == [handle.task_id]
    assert done == ["began"]


@both_kinds
@pytest.mark.parametrize("undo", [True, False])
def test_cancellation_lets_an_irreversible_step_finish(real, kind, undo, done):
    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step(Step("ship", irreversible=True), cancel_and_check, real, done, undo=undo)

    with real.workers(1):
        assert end_of(job.spawn()) == "cancelled"
        wait_until(lambda: "finished" in done)
    assert done == ["began", "finished"]
    assert not real.engine.open_questions()


def test_cancellation_stops_neither_code_between_steps_nor_an_exit_step(app, done):
    @app.task
    def between(ctx: Context) -> None:
        ctx.step("first", int)
        cancel_and_check(app, done)

    @app.task
    def leaving(ctx: Context) -> None:
        with ctx.on_exit("leave", cancel_and_check, app, done):
            ctx.step("work", int)

    for task in (between, leaving):
        done.clear()
        end_of(task.spawn())
        assert done[:2] == ["began", "finished"]


def test_cancellation_stops_a_task_without_a_context(app, done):
    @app.task
    def job() -> None:
        cancel_and_check(app, done)

    assert end_of(job.spawn()) == "cancelled"
    assert done == ["began"]


@both_kinds
def test_wanted_work_and_its_replays_go_on(app, sandbox, kind, done):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("first", lambda: check(done, "step"))
        raise_if_cancelled()
        await ctx.transaction("second", lambda tx: check(done, "transaction"))

    check(done, "outside")
    assert sandbox.check_replay(job).status() == "completed"
    assert list(dict.fromkeys(done)) == ["outside", "step", "transaction"]


@both_kinds
@pytest.mark.parametrize("irreversible", [False, True])
def test_timeout_stops_a_step(real, kind, irreversible, done):
    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(
            Step("work", timeout=0.05, attempts=1, irreversible=irreversible), work_until_stopped, done
        )

    with real.workers(1):
        job.spawn()
        wait_until(lambda: len(done) == 2)
    assert done == ["began", "WorkTimedOut"]


def test_timeout_stops_a_task_without_a_context(real, done):
    @real.task(timeout=0.05, attempts=1)
    def job() -> None:
        work_until_stopped(done)

    with real.workers(1):
        assert end_of(job.spawn()) == "failed"
        wait_until(lambda: len(done) == 2)
    assert done == ["began", "WorkTimedOut"]


@both_kinds
def test_deadline_stops_a_step(real, clock, kind, done):
    @task_of(real, kind, deadline=30)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("work", work_until_stopped, done)

    with real.workers(1):
        job.spawn()
        wait_until(lambda: done)
        clock.advance(31)
        wait_until(lambda: len(done) == 2)
    assert done == ["began", "WorkTimedOut"]


@both_kinds
@pytest.mark.parametrize("irreversible", [False, True])
def test_takeover_stops_the_earlier_call(real, kind, irreversible, done):
    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(
            Step("work", irreversible=irreversible), lambda: None if done else work_until_stopped(done)
        )

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        real.engine.release_task(handle.task_id)
        wait_until(lambda: len(done) == 2)
        assert end_of(handle) == "completed"
    assert done == ["began", "WorkStopped"]


def test_cancellation_stops_the_thread_of_an_async_step(real, done):
    @real.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("work", asyncio.to_thread, work_until_stopped, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        handle.cancel()
        wait_until(lambda: len(done) == 2)
        assert end_of(handle) == "cancelled"
    assert done == ["began", "WorkCancelled"]


def test_step_that_its_function_cancels_stops_and_the_task_goes_on(real, done):
    @real.task
    async def job(ctx: AsyncContext) -> None:
        slow = asyncio.ensure_future(ctx.step("slow", work_until_stopped, done))
        await ctx.step("begun", wait_until, lambda: done)
        slow.cancel()
        await ctx.step("stopped", wait_until, lambda: len(done) == 2)

    with real.workers(1):
        assert end_of(job.spawn()) == "completed"
    assert done == ["began", "WorkStopped"]


def test_transaction_that_swallows_the_stop_is_rolled_back(real, done):
    def change(tx, cancel) -> None:
        tx.execute("CREATE TABLE half (n INTEGER)")
        cancel()
        with suppress(BaseException):
            work_until_stopped(done)

    @real.task
    async def job(ctx: AsyncContext) -> None:
        loop = asyncio.get_running_loop()
        slow = asyncio.ensure_future(
            ctx.transaction("slow", change, lambda: loop.call_soon_threadsafe(slow.cancel))
        )
        await asyncio.wait([slow])

    with real.workers(1):
        assert end_of(job.spawn()) == "completed"
        wait_until(lambda: done == ["began", "WorkStopped"])
    with real.transaction() as tx:
        tx.execute("CREATE TABLE half (n INTEGER)")  # It fails if the table exists.


def test_code_that_outlives_a_finished_step_is_not_stopped(app, done):
    kept = []

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("work", lambda: kept.append(copy_context()))

    job.spawn().result()
    kept[0].run(check, done, "later")
    assert done == ["later"]


def test_store_is_read_four_times_a_second_and_its_errors_stop_nothing(app, monkeypatch):
    time, reads = SimpleNamespace(now=0.0), []

    def fail(*args, **kwargs):
        reads.append(time.now)
        raise StoreError("the store is away")

    monkeypatch.setattr(cancellation, "monotonic", lambda: time.now)
    monkeypatch.setattr(cancellation, "claims_version", SimpleNamespace(value=1))
    monkeypatch.setattr(cancellation, "_require_wanted", fail)

    @app.task
    def job() -> None:
        for n in range(64):
            time.now = n / 64
            raise_if_cancelled()

    assert end_of(job.spawn()) == "completed"
    assert sorted(set(reads)) == [0, 0.25, 0.5, 0.75]
