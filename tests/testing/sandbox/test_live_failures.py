"""In a sandbox, `result()` leads to the line of the application that has failed."""

import asyncio
import traceback
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, Handle, Step, StepFailed, TaskFailed
from dura.testing import Sandbox


def surname(customer: dict[str, str]) -> str:
    return customer["surname"]


async def async_surname(customer: dict[str, str]) -> str:
    return surname(customer)


def broken_undo() -> None:
    raise KeyError("surname")


def in_a_step(ctx: Context) -> None:
    ctx.step("crm", surname, {})


def with_a_timeout(ctx: Context) -> None:
    ctx.step(Step("crm", timeout=600), surname, {})


def between_steps(ctx: Context) -> None:
    ctx.step("first", int)
    surname({})


def without_a_context() -> None:
    surname({})


async def in_an_async_step(ctx: AsyncContext) -> None:
    await ctx.step("crm", async_surname, {})


async def on_a_thread(ctx: AsyncContext) -> None:
    await ctx.step("crm", surname, {})


async def in_a_group(ctx: AsyncContext) -> None:
    async def branch() -> None:
        await ctx.step("crm", async_surname, {})

    async with asyncio.TaskGroup() as group:
        group.create_task(branch())


def after_undoing(ctx: Context) -> None:
    ctx.step("book", int)
    ctx.on_failure("cancel", int)
    ctx.step("crm", surname, {})


def after_a_failed_undo(ctx: Context) -> None:
    ctx.on_failure("cancel", broken_undo)
    ctx.step("crm", surname, {})


FUNCTIONS = [
    *(in_a_step, with_a_timeout, between_steps, without_a_context),
    *(in_an_async_step, on_a_thread, in_a_group, after_undoing),
]


def raised(kind: type[Exception], handle: Handle[Any]) -> Any:
    with pytest.raises(kind) as caught:
        handle.result()
    return caught.value


def failing_function(error: BaseException | None) -> str | None:
    frames = traceback.extract_tb(None if error is None else error.__traceback__)
    return frames[-1].name if frames else None


@pytest.mark.parametrize("function", FUNCTIONS)
def test_the_cause_is_live_before_and_after_the_last_attempt(
    app: Dura, sandbox: Sandbox, function: Any
) -> None:
    handle = app.task(ask_before_undo=False)(function).spawn()
    waiting = raised(EventTimeout, handle)
    assert "waits for its next attempt, after KeyError: 'surname'" in str(waiting)
    assert failing_function(waiting.__cause__) == "surname"
    sandbox.advance(hours=1)
    assert failing_function(raised(TaskFailed, handle).__cause__) == "surname"


def test_a_failed_undo_step_is_the_cause(app: Dura, sandbox: Sandbox) -> None:
    handle = app.task(ask_before_undo=False)(after_a_failed_undo).spawn()
    sandbox.advance(hours=1)
    assert failing_function(raised(TaskFailed, handle).__cause__) == "broken_undo"


async def test_immediate_mode_and_async_tests(app: Dura, sandbox: Sandbox) -> None:
    sandbox.immediate = True
    handle = await app.task(in_a_step).aspawn()
    with pytest.raises(TaskFailed) as caught:
        await handle.aresult()
    assert failing_function(caught.value.__cause__) == "surname"


def test_a_child_is_live_for_the_test_but_not_for_its_parent(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    child = app.task(in_a_step)

    @app.task
    def parent(ctx: Context) -> None:
        try:
            child.spawn().result()
        except TaskFailed as failure:
            done.append((type(failure.__cause__), failing_function(failure.__cause__)))
            raise

    handle = parent.spawn()
    waiting = raised(EventTimeout, handle)
    assert "(in_a_step) waits for its next attempt" in str(waiting)
    assert failing_function(waiting.__cause__) == "surname"
    sandbox.advance(hours=1)
    assert failing_function(raised(TaskFailed, handle).__cause__.__cause__) == "surname"
    assert done == [(KeyError, None)]


def test_a_task_of_another_application_gets_no_live_cause(app: Dura, sandbox: Sandbox) -> None:
    failed = app.task(attempts=1)(without_a_context).spawn()
    sandbox.drain()

    @Dura("other.db").task
    def reader() -> str | None:
        return failing_function(raised(TaskFailed, failed).__cause__)

    assert reader.spawn().result() is None


def test_a_step_that_has_failed_in_an_earlier_run_is_live_in_the_chain(app: Dura, sandbox: Sandbox) -> None:
    @app.task(attempts=1)
    def job(ctx: Context) -> None:
        try:
            ctx.step(Step("crm", attempts=1), surname, {})
        except StepFailed as failure:
            ctx.sleep("pause", 60)
            raise LookupError("no customer") from failure

    handle = job.spawn()
    sandbox.advance(hours=1)
    cause = raised(TaskFailed, handle).__cause__
    assert failing_function(cause) == "job"
    assert failing_function(cause.__cause__.__cause__) == "surname"


@pytest.mark.parametrize("in_step", [True, False])
def test_a_failure_that_is_over_or_of_another_task_is_not_blamed(
    app: Dura, sandbox: Sandbox, in_step: bool
) -> None:
    customer: dict[str, str] = {}

    @app.task(deadline="1d")
    def job(ctx: Context) -> None:
        ctx.step("crm", lambda: surname(customer)) if in_step else surname(customer)
        ctx.wait_for_event("never")

    handle = job.spawn()
    sandbox.drain()
    customer["surname"] = "Lovelace"
    sandbox.advance(hours=1)
    app.task(in_a_step).spawn()
    assert raised(EventTimeout, handle).__cause__ is None
    sandbox.advance(days=1)
    assert failing_function(raised(TaskFailed, handle).__cause__) != "surname"
