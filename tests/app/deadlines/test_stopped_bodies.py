"""A cancellation does not repeat the code outside of a task's steps, and does not lose an undo step."""

import asyncio
from contextlib import suppress
from contextvars import Context as Variables
from functools import wraps
from threading import Event

import pytest

from dura import AsyncContext, Context, TaskFailed, current_context, raise_if_cancelled
from dura.store.claim_state.held_claim import current
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.pools import hurry

pytestmark = pytest.mark.borrowed

FIVE, ALL = list(range(5)), list(range(50))


@pytest.fixture(autouse=True)
def _hurried(monkeypatch):
    hurry(monkeypatch)


@pytest.fixture
def warnings(caplog):
    return lambda: [each for each in caplog.messages if "Move the loop into a step" in each]


def mail(app, done, **options):
    """Send 50 mails. An operator cancels the task at the fifth."""
    for number in ALL:
        raise_if_cancelled()
        done.append(number)
        if done == FIVE:
            Variables().run(app.engine.cancel_task, current_context().task_id, **options)


def work_until_stopped(done):
    done.append("began")
    try:
        wait_until(raise_if_cancelled)
    except BaseException as error:
        done.append(type(error).__name__)
        raise


async def off_loop(kind, function, *args, **kwargs):
    if kind == "async":
        return await asyncio.to_thread(function, *args, **kwargs)
    return function(*args, **kwargs)


def end_of(handle):
    with suppress(TaskFailed):
        handle.result()
    return handle.status()


@both_kinds
def test_job_without_steps_stops_at_once_and_a_requeue_runs_it_once_more(app, kind, done, warnings):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await off_loop(kind, mail, app, done)

    handle = job.spawn()
    assert (end_of(handle), done, warnings()) == ("cancelled", FIVE, [])
    app.engine.requeue_task(handle.task_id)
    assert (end_of(handle), done) == ("completed", FIVE + ALL)


@pytest.mark.parametrize("how", ["ordinary", "awaiting", "never awaiting"])
def test_workers_do_not_replay_a_stopped_job(real, how, done, warnings):
    @task_of(real, "ordinary" if how == "ordinary" else "async")
    async def job(ctx: AsyncContext) -> None:
        done.append("began")
        if len(done) > 1:
            return
        if how == "awaiting":
            await asyncio.Event().wait()
        wait_until(raise_if_cancelled)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        handle.cancel()
        assert end_of(handle) == "cancelled"
    assert (done, warnings()) == (["began"], [])


def test_stop_in_a_task_group_is_not_replayed(app, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.to_thread(mail, app, done))

    assert (end_of(job.spawn()), done) == ("cancelled", FIVE)


def test_stopped_job_whose_cleanup_fails_is_not_replayed(app, done):
    @app.task
    def job(ctx: Context) -> None:
        try:
            mail(app, done)
        finally:
            raise OSError("the connection is closed")

    assert (end_of(job.spawn()), done) == ("cancelled", FIVE)


def test_stopped_job_still_emits_in_finally(app, done):
    @app.task
    def job(ctx: Context) -> None:
        try:
            mail(app, done)
        finally:
            app.emit("over")

    assert (end_of(job.spawn()), done) == ("cancelled", FIVE)
    assert not app.emit("over")


@both_kinds
def test_function_that_returns_after_its_cancellation_is_not_replayed(real, kind, done):
    cancelled = Event()

    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("load", int)
        done.append("began")
        wait_until(cancelled.is_set)
        if kind == "async" and len(done) == 1:
            wait_until(
                lambda: current.get().handler.driver.is_unwanted
            )  # The pool is about to interrupt the run.
        raise_if_cancelled()
        done.append("finished")

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        handle.cancel()
        cancelled.set()
        assert (end_of(handle), done) == ("cancelled", ["began", "finished"])


def test_function_that_returns_because_it_is_interrupted_keeps_its_refund(real, done):
    @real.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("charge", int)
        with suppress(asyncio.CancelledError):
            if not done:
                done.append("began")
                await asyncio.Event().wait()
            protect(ctx, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        handle.cancel()
        assert (end_of(handle), done) == ("cancelled", ["began", "refund"])


def test_function_that_stops_at_its_next_step_is_replayed_only_by_a_requeue(app, done):
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("load", int)
        mail(app, done)
        ctx.step("report", done.append, "report")

    handle = job.spawn()
    assert (end_of(handle), done) == ("cancelled", ALL)
    app.engine.requeue_task(handle.task_id)
    assert (end_of(handle), done) == ("completed", [*ALL, *ALL, "report"])


def test_loop_in_a_retry_runs_to_its_end_once_with_a_warning(real, clock, done, warnings):
    @real.task
    def job(ctx: Context) -> None:
        if ctx.attempt == 1:
            raise OSError("the server is away")
        mail(real, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: handle.status() == "sleeping")
    clock.advance(60)
    with real.workers(1):
        assert (end_of(handle), done, len(warnings())) == ("cancelled", ALL, 1)


def protect(ctx, done):
    ctx.on_failure("refund", done.append, "refund")


def protect_in_handler(ctx, done):
    try:
        int("no number")
    except ValueError:
        protect(ctx, done)


@both_kinds
@pytest.mark.parametrize("helper", [protect, protect_in_handler])
def test_refund_that_a_helper_registers_below_the_loop_runs(app, kind, helper, done, warnings):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await off_loop(kind, mail, app, done)
        helper(ctx, done)

    assert (end_of(job.spawn()), done.count("refund"), len(warnings())) == ("cancelled", 1, 1)


def test_refund_that_a_decorator_registers_below_the_loop_runs(app, done):
    def job(ctx: Context) -> None:
        mail(app, done)

    @app.task
    @wraps(job)
    def protected(ctx):
        job(ctx)
        ctx.on_failure("refund", done.append, "refund")

    assert (end_of(protected.spawn()), done.count("refund")) == ("cancelled", 1)


@both_kinds
def test_undo_step_that_is_registered_after_a_stop_and_a_requeue_runs(app, kind, done):
    hidden = [protect]

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await off_loop(kind, mail, app, done)
        hidden[0](ctx, done)
        await ctx.step("charge", lambda: Variables().run(app.engine.cancel_task, ctx.task_id))

    handle = job.spawn()
    assert (end_of(handle), done) == ("cancelled", FIVE)
    app.engine.requeue_task(handle.task_id)
    assert (end_of(handle), done.count("refund")) == ("cancelled", 1)


@both_kinds
def test_cancellation_without_undo_stops_a_loop_between_steps(app, kind, done):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        protect(ctx, done)
        await ctx.step("load", int)
        await off_loop(kind, mail, app, done, undo=False)

    assert (end_of(job.spawn()), done) == ("cancelled", FIVE)


@both_kinds
def test_deadline_stops_a_loop_between_steps_and_the_refund_runs(real, clock, kind, done):
    @task_of(real, kind, deadline=30)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("charge", int)
        protect(ctx, done)
        await off_loop(kind, work_until_stopped, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        clock.advance(31)
        assert end_of(handle) == "failed"
        wait_until(lambda: "WorkTimedOut" in done)
    assert sorted(done) == ["WorkTimedOut", "began", "refund"]


@both_kinds
@pytest.mark.parametrize("has_step", [False, True])
def test_takeover_stops_the_earlier_execution_of_a_body(real, kind, has_step, done):
    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> None:
        if has_step:
            await ctx.step("load", int)
        if not done:
            await off_loop(kind, work_until_stopped, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: done)
        real.engine.release_task(handle.task_id)
        wait_until(lambda: len(done) == 2)
        assert end_of(handle) == "completed"
    assert done == ["began", "WorkStopped"]


def test_job_that_is_cancelled_after_a_takeover_runs_to_its_end_once(real, done):
    began = Event()

    @real.task
    def job(ctx: Context) -> None:
        if not began.is_set():
            began.set()
            wait_until(raise_if_cancelled)
        mail(real, done)

    with real.workers(1):
        handle = job.spawn()
        wait_until(began.is_set)
        real.engine.release_task(handle.task_id)
        assert (end_of(handle), done) == ("cancelled", ALL)


@both_kinds
def test_call_that_cannot_stop_warns_once_without_any_cancellation(app, kind, warnings):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("load", int)
        raise_if_cancelled()
        raise_if_cancelled()

    assert [end_of(job.spawn()) for _ in range(2)] == ["completed"] * 2
    [warning] = warnings()
    assert warning.startswith("job: this call of `raise_if_cancelled()` cannot stop")


@both_kinds
def test_loop_that_is_moved_into_a_step_stops_without_a_warning(app, kind, done, warnings):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        protect(ctx, done)
        await ctx.step("load", int)
        await ctx.step("mail", mail, app, done)

    assert (end_of(job.spawn()), done, warnings()) == ("cancelled", [*FIVE, "refund"], [])


@both_kinds
def test_loop_after_a_step_runs_to_its_end_once_in_a_sandbox(app, kind, done):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("load", int)
        await off_loop(kind, mail, app, done)

    assert (end_of(job.spawn()), done) == ("cancelled", ALL)
