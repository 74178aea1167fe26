"""What a function returns decides whether it is async or a generator; and where an async step executes."""

import asyncio
import functools
from contextlib import suppress
from contextvars import ContextVar

import anyio
import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Step, StepFailed, TaskFailed
from support.scenarios.kinds import both_kinds, task_of


def logged(function):
    return functools.wraps(function)(lambda *args: function(*args))


def test_a_coroutine_that_a_decorator_returns_runs_on_the_loop_of_the_async_tasks(path):
    app, loops = Dura(path), []

    async def note() -> int:
        loops.append(asyncio.get_running_loop())
        return len(loops)

    tasks = app.task(note), app.task(logged(note), name="decorated")
    with app.workers(1):
        assert [task.spawn().result(60) for task in tasks] == [1, 2]
    app.engine.close()
    assert loops[0] is loops[1]


def test_decorated_functions_and_generators_run_in_a_sandbox(sandbox, app, done):
    @logged
    async def decorated() -> None:
        done.append("decorated")

    def pages():
        yield done.append("pages")

    async def async_pages():
        yield done.append("async pages")

    for function in (decorated, pages, async_pages):
        app.task(function).spawn().result()
    assert done == ["decorated", "pages", "async pages"]


@both_kinds
def test_a_generator_whose_result_is_discarded_runs_to_its_end(sandbox, app, done, kind):
    def pages(name):
        yield
        done.append(name)

    @task_of(app, kind, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("undo", pages, "undo")
        await ctx.step(Step("step", discard_result=True), pages, "step")
        await ctx.step("kept", pages, "kept")

    with pytest.raises(TaskFailed, match="NotStorable"):
        job.spawn().result()
    assert done == ["step", "undo"]


def test_an_async_generator_runs_in_an_async_task_and_is_refused_in_an_ordinary_one(sandbox, app, done):
    async def pages():
        yield
        done.append("pages")

    @app.task
    async def awaited(ctx: AsyncContext) -> None:
        await ctx.step(Step("step", discard_result=True), pages)

    @app.task
    def ordinary(ctx: Context) -> None:
        ctx.step(Step("step", discard_result=True), pages)

    awaited.spawn().result()
    with pytest.raises(TaskFailed, match="NotStorable"):
        ordinary.spawn().result()
    assert done == ["pages"]


def test_a_step_executes_in_the_task_that_awaits_it_with_variables_of_its_own(sandbox, app):
    tenant = ContextVar("tenant", default="public")

    async def which() -> int:
        tenant.set("acme")
        await asyncio.sleep(0)
        return id(asyncio.current_task())

    @app.task
    async def job(ctx: AsyncContext) -> list[bool]:
        async def is_same(name: str, function) -> bool:
            return await ctx.step(name, function) == id(asyncio.current_task()) and tenant.get() == "public"

        return [
            await is_same("main", which),
            *await asyncio.gather(is_same("a", which), is_same("b", logged(which))),
        ]

    assert job.spawn().result() == [True] * 3


def test_the_timeouts_and_task_groups_of_a_step_stay_inside_it(sandbox, app):
    async def fail() -> None:
        raise GiveUp("no")

    async def careful() -> str:
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        with anyio.move_on_after(0):
            await anyio.sleep_forever()
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                await asyncio.Event().wait()
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        return "done"

    @app.task
    async def job(ctx: AsyncContext) -> list[str | int]:
        with pytest.raises(StepFailed, match="StepTimeout"):
            await ctx.step(Step("slow", attempts=1, timeout=0.01), asyncio.Event().wait)
        return [await ctx.step("careful", careful), asyncio.current_task().cancelling()]

    assert job.spawn().result() == ["done", 0]


@pytest.mark.parametrize("library", ["asyncio", "anyio"])
def test_a_scope_around_a_step_interrupts_it_and_then_ends_as_usual(sandbox, app, done, library):
    async def hang(cancel) -> None:
        try:
            cancel.set()
            await asyncio.Event().wait()
        finally:
            with suppress(asyncio.CancelledError):
                async with anyio.Lock():  # In a cancelled scope, it spins until the cancellation arrives.
                    pass
            done.append("cleaned up")

    @app.task
    async def job(ctx: AsyncContext) -> int:
        begun = asyncio.Event()

        async def cancel_soon(cancel) -> None:
            await begun.wait()
            cancel()

        if library == "anyio":
            with anyio.CancelScope() as scope:
                other = asyncio.create_task(cancel_soon(scope.cancel))
                await ctx.step("hang", hang, begun)
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as limit:
                    other = asyncio.create_task(cancel_soon(lambda: limit.reschedule(0)))
                    await ctx.step("hang", hang, begun)
        await other
        await ctx.step("after", done.append, "after")
        return asyncio.current_task().cancelling()

    assert (job.spawn().result(), done) == (0, ["cleaned up", "after"])


@pytest.mark.parametrize("scope", ["timeout", "group", "anyio", "shielded"])
def test_a_step_that_sets_off_a_scope_of_its_function_is_called_once(sandbox, app, done, scope):
    async def fail() -> None:
        raise OSError

    async def use(set_off) -> None:
        done.append("called")
        with anyio.CancelScope(shield=scope == "shielded"):
            set_off()
            await asyncio.sleep(0)
        await asyncio.Event().wait()

    @app.task
    async def job(ctx: AsyncContext) -> int:
        if scope == "timeout":
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit:
                    await ctx.step("use", use, lambda: limit.reschedule(0))
        elif scope == "group":
            with pytest.raises(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    await ctx.step("use", use, lambda: group.create_task(fail()))
        else:
            with anyio.CancelScope() as outer:
                await ctx.step("use", use, outer.cancel)
        return asyncio.current_task().cancelling()

    assert (job.spawn().result(), done) == (0, ["called"])
