"""The step of `ctx.on_exit` runs once, when its block has been left for good."""

import asyncio
from contextlib import suppress

import pytest

from dura import AsyncContext, Context, EventTimeout, GiveUp, Step, StepFailed, TaskFailed
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.borrowed


class _Entered:
    """The block of an ordinary context, for `async with`."""

    def __init__(self, block):
        self._block = block

    async def __aenter__(self):
        self._block.__enter__()

    async def __aexit__(self, *error):
        self._block.__exit__(*error)


@pytest.fixture
def on_exit(done):
    def block(ctx, name, fn=None):
        if isinstance(ctx, AsyncContext):
            return ctx.on_exit(name, fn or done.append, name)
        return _Entered(ctx._ctx.on_exit(name, fn or done.append, name))

    return block


def refuse(*_):
    raise GiveUp("no")


@both_kinds
def test_it_runs_after_the_last_use_although_the_task_waits_and_is_retried(sandbox, app, done, kind, on_exit):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        async with on_exit(ctx, "unlock"), on_exit(ctx, "stop"):
            await ctx.sleep("boot", 60)
            if ctx.attempt == 1:
                raise OSError
            await ctx.step("use", done.append, "use")
        await ctx.sleep("rest", 60)
        await ctx.step("bill", done.append, "bill")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["use", "stop", "unlock", "bill"])


@both_kinds
@pytest.mark.parametrize("end", ["cancel", "deadline", "attempts"])
def test_it_runs_among_the_undo_steps_when_the_task_ends_inside_the_block(
    sandbox, app, done, kind, on_exit, end
):
    @task_of(app, kind, deadline=600 if end == "deadline" else None, attempts=2, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        async with on_exit(ctx, "stop"):
            ctx.on_failure("wipe", done.append, "wipe")
            if end == "attempts":
                raise OSError
            await ctx.wait_for_event("never")

    handle = job.spawn()
    sandbox.drain()
    assert done == []
    if end == "cancel":
        handle.cancel()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == (
        "cancelled" if end == "cancel" else "failed",
        ["wipe", "stop", "refund"],
    )


@both_kinds
def test_a_block_that_was_left_is_not_undone_and_a_requeue_keeps_the_steps(sandbox, app, done, kind, on_exit):
    errors = [GiveUp("no")]

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        async with on_exit(ctx, "stop"):
            await ctx.sleep("use", 60)
        if errors:
            raise errors.pop()

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert app.engine.requeue_task(handle.task_id).task_id == handle.task_id
    sandbox.drain()
    assert (handle.status(), done) == ("completed", ["stop"])


@both_kinds
def test_a_requeue_never_resumes_inside_a_block_whose_step_has_run(sandbox, app, done, kind, on_exit):
    calls = [done.append, refuse]

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("boot", done.append, "boot")
        async with on_exit(ctx, "stop"):
            await ctx.step("use", lambda: calls.pop()("use"))

    handle = job.spawn()
    with pytest.raises(TaskFailed, match="GiveUp: no"):
        handle.result()
    job.handle(app.engine.requeue_task(handle.task_id, allow="*").task_id).result()
    assert done == ["boot", "stop", "boot", "use", "stop"]


@both_kinds
def test_it_runs_before_the_handler_of_a_stored_failure_or_timeout(sandbox, app, done, kind, on_exit):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        try:
            async with on_exit(ctx, "stop"):
                await ctx.step("use", refuse)
        except StepFailed:
            await ctx.step("fallback", done.append, "fallback")
        try:
            async with on_exit(ctx, "close"):
                await ctx.wait_for_event("never", timeout=5)
        except EventTimeout:
            await ctx.step("remind", done.append, "remind")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["stop", "fallback", "close", "remind"])


@both_kinds
def test_it_is_put_off_while_an_exception_is_handled_that_may_be_retried(sandbox, app, done, kind, on_exit):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        try:
            async with on_exit(ctx, "stop"):
                if ctx.attempt > 1:
                    await ctx.step("use", done.append, "use")
                raise OSError
        except OSError:
            await ctx.step("log", done.append, "log")
            if ctx.attempt == 1:
                raise
        await ctx.step("bill", done.append, "bill")
        with suppress(OSError):
            async with on_exit(ctx, "close"):
                raise OSError

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["log", "use", "stop", "bill", "close"])


@both_kinds
def test_a_restart_leaves_the_block(sandbox, app, done, kind, on_exit):
    @task_of(app, kind)
    async def job(ctx: AsyncContext, left: int) -> None:
        async with on_exit(ctx, "stop"):
            await ctx.step("use", done.append, left)
            if left:
                await ctx.restart(left - 1)

    job.spawn(1).result()
    assert done == [1, "stop", 0, "stop"]


@both_kinds
def test_its_failure_is_raised_at_the_end_of_the_block(sandbox, app, kind, on_exit):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        async with on_exit(ctx, "stop", refuse):
            pass

    with pytest.raises(TaskFailed, match="GiveUp: no"):
        job.spawn().result()


def test_a_branch_that_times_out_has_its_step_run_before_the_function_goes_on(sandbox, app, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def lend() -> None:
            async with ctx.on_exit("stop", done.append, "stop"):
                await ctx.wait_for_event("returned")

        with suppress(TimeoutError):
            await asyncio.wait_for(lend(), 600)
        await ctx.sleep("rest", 60)
        await ctx.step("bill", done.append, "bill")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["stop", "bill"])


def test_a_step_that_a_failing_branch_interrupts_is_still_owed(sandbox, app, done):
    begun = asyncio.Event()

    async def stop() -> None:
        if not begun.is_set():
            begun.set()
            await asyncio.Event().wait()
        done.append("stop")

    async def fail() -> None:
        await begun.wait()
        refuse()

    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def lend() -> None:
            async with ctx.on_exit("stop", stop):
                pass

        async with asyncio.TaskGroup() as group:
            group.create_task(lend()), group.create_task(ctx.step("other", fail))

    with pytest.raises(TaskFailed, match="GiveUp: no"):
        job.spawn().result()
    assert done == ["stop"]


@both_kinds
def test_a_step_in_finally_is_warned_of_only_if_the_exception_is_retried(sandbox, app, kind, caplog):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        try:
            await ctx.step(Step("use", attempts=1), refuse)
        except StepFailed:
            await ctx.step("fallback", dict)
        try:
            if ctx.attempt == 1:
                raise OSError
        finally:
            await ctx.step("stop", dict)

    job.spawn()
    sandbox.advance(hours=1)
    [warning] = [line for line in caplog.messages if "on_exit" in line]
    assert "'stop'" in warning
    assert "while the exception OSError was propagating" in warning


def test_a_block_in_a_scope_has_its_name_and_passes_check_replay(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        for machine in "ab":
            with ctx.scope(machine).on_exit("stop", done.append, machine):
                ctx.sleep(f"use {machine}", 60)

    sandbox.check_replay(job).result()
    assert done == ["a", "b"]
