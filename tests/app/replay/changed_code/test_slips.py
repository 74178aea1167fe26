"""A mistake in a call of the context fails the task at once, and names its line."""

import asyncio
import inspect
import linecache
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import wraps
from unittest.mock import create_autospec

import pytest

from dura import AsyncContext, Context, GiveUp, Step
from support.scenarios.kinds import both_kinds, task_of

_UNAWAITED = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def failure_of(handle):
    """The message of a task that has failed for a slip, and the source of the line that it names."""
    reason = handle.info().failure_reason
    assert (handle.status(), reason["type"]) == ("failed", "InvalidValue")
    message, _, place = reason["message"].partition(" See ")
    file, _, line = place.rpartition(":")
    return message, linecache.getline(file, int(line)).strip()


# --- a call without `await` -------------------------------------------------------------------------------------------


async def dropped(ctx, pay):
    ctx.sleep("trial", "14d")
    pay()


async def dropped_in_a_scope(ctx, pay):
    ctx.scope("a").step("charge", *[print], **{"end": ""})  # noqa: PIE804
    pay()


async def in_a_condition(ctx, pay):
    if ctx.ask("ok", "Pay?", timeout=5 if pay else 6):
        pay()


async def negated(ctx, pay):
    while not ctx.poll("ready", bool, every=1):
        return
    pay()


async def in_a_chain(ctx, pay):
    return ctx.wait_for_event("ok") and pay()


async def compared(ctx, pay):
    if ctx.receive("reply") != "no":
        pay()


async def compared_by_identity(ctx, pay):
    if ctx.ask("ok", "Pay?") is not False:
        pay()


async def kept_for_a_condition(ctx, pay):
    approved = ctx.ask("ok", "Pay?")
    if approved:
        pay()


async def caught(ctx, pay):
    with suppress(Exception):
        ctx.restart()
    pay()


async def in_a_branch(ctx, pay):
    await asyncio.gather(dropped(ctx, pay), ctx.sleep("other", 5))


@pytest.mark.parametrize(
    ("body", "method"),
    [
        (dropped, "sleep"), (dropped_in_a_scope, "step"), (in_a_condition, "ask"), (negated, "poll"),
        (in_a_chain, "wait_for_event"), (compared, "receive"), (kept_for_a_condition, "ask"), (caught, "restart"),
        (in_a_branch, "sleep"), (compared_by_identity, "ask"),
    ],
)  # fmt: skip
def test_a_call_that_is_dropped_or_tested_fails_before_the_next_line(sandbox, app, done, body, method):
    @app.task(ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("reserve", done.append, "reserve")
        ctx.on_failure("release", done.append, "release")
        await ctx.sleep("rest", 1)
        await body(ctx, lambda: done.append("pay"))

    handle = job.spawn()
    sandbox.advance(minutes=10)
    message, line = failure_of(handle)
    assert f"Write `await ctx.{method}(...)`" in message
    assert f".{method}(" in line
    assert done == ["reserve", "release"]


@_UNAWAITED
def test_a_call_may_be_closed_kept_or_passed_on(sandbox, app, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        ctx.step("closed", done.append, "closed").close()
        _unused = ctx.step("unused", done.append, "unused")
        _unused = None
        later = ctx.step("later", done.append, "later")
        await ctx.step("first", done.append, "first")
        if later:
            await later
        sleeps = [ctx.sleep("a", 1)]
        sleeps.extend(map(ctx.sleep, "bc", (1, 2)))
        await asyncio.gather(*sleeps)

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", ["first", "later"])


def test_a_call_that_is_dropped_inside_a_step_fails_the_step_at_once(sandbox, app, done):
    child = app.task(name="child")(lambda: None)

    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def start() -> None:
            done.append("start")
            ctx.spawn(child)

        await ctx.step("start", start)

    handle = job.spawn()
    sandbox.advance(minutes=10)
    assert (failure_of(handle)[1], done) == ("ctx.spawn(child)", ["start"])


@pytest.mark.parametrize("place", ["between steps", "in a step", "without a context", "in an ordinary task"])
@pytest.mark.parametrize(
    "call",
    [
        "mail.aspawn()", "mail.options(key='k').aspawn()", "mail.ahandle(key='k')", "other.aresult()",
        "other.astatus()", "other.ainfo()", "other.acancel()", "other.asend(1)", "app.aemit('paid')",
        "app.aanswer(other, True)", "app.ainfo(other.task_id)", "app.afind()",
    ],
)  # fmt: skip
def test_another_async_call_of_dura_that_is_dropped_fails_its_task(sandbox, app, done, call, place):
    mail = app.task(name="mail")(lambda: None)
    names = {"app": app, "mail": mail, "other": mail.spawn(), "done": done}
    exec(f"def slip():\n    {call}\n    done.append('next line')", names)
    slip = names["slip"]

    async def between_steps(ctx: AsyncContext) -> None:
        slip()

    async def in_a_step(ctx: AsyncContext) -> None:
        await ctx.step("slip", slip)

    async def without_a_context() -> None:
        slip()

    def in_an_ordinary_task(ctx: Context) -> None:
        slip()

    handle = app.task(locals()[place.replace(" ", "_")]).spawn()
    sandbox.advance(minutes=10)
    assert "does nothing without `await`" in failure_of(handle)[0]
    assert done == []


@_UNAWAITED
def test_a_dropped_call_outside_of_tasks_is_left_to_python(sandbox, app):
    mail = app.task(name="mail")(lambda: None)
    mail.aspawn()
    assert sandbox.drain() == 0


def test_the_calls_are_coroutine_functions_for_inspect_and_for_mocks():
    calls = "step transaction sleep wait_for_event receive ask ask_all poll restart map try_map gather spawn apatched"
    found = inspect.getmembers(AsyncContext, inspect.iscoroutinefunction)
    assert {name for name, _ in found if not name.startswith("_")} == set(calls.split())
    ctx = create_autospec(AsyncContext, instance=True)
    ctx.step.return_value = 7
    assert asyncio.run(ctx.step("count", len, "a")) == 7
    ctx.step.assert_awaited_once_with("count", len, "a")
    with pytest.raises(TypeError, match="duration"):
        asyncio.run(ctx.sleep("rest"))


@_UNAWAITED
@pytest.mark.parametrize("end", ["completed", "cancelled"])
def test_a_task_that_has_passed_the_line_goes_on(sandbox, app, done, end):
    deployed = []

    @app.task
    async def job(ctx: AsyncContext) -> None:
        if deployed:
            ctx.sleep("forgotten", 1)
            ctx.on_failure("called", None)
        await ctx.step("charge", None if deployed else int)
        ctx.on_failure("refund", done.append, "refund")
        await ctx.sleep("rest", 60)

    handle = job.spawn()
    sandbox.drain()
    deployed.append(True)
    if end == "cancelled":
        handle.cancel()
    sandbox.advance(minutes=10)
    assert done == (["refund"] if end == "cancelled" else [])
    # The undo step without a function can only fail.
    assert handle.status() == ("failed" if end == "cancelled" else "completed")


# --- a step that cannot be called -------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("call", ["step", "transaction", "poll", "on_failure", "on_exit"])
def test_a_result_in_place_of_a_function_is_computed_only_once(sandbox, app, done, kind, call):
    @task_of(app, kind, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        await ctx.step("reserve", done.append, "reserve")
        with suppress(Exception):
            await getattr(ctx, call)("pay", done.append("pay"), **({"every": 1} if call == "poll" else {}))
        await ctx.step("ship", done.append, "ship")

    handle = job.spawn()
    sandbox.advance(minutes=10)
    assert "step 'pay' needs a function, not NoneType" in failure_of(handle)[0]
    assert done == ["reserve", "pay", "release"]


def test_a_requeue_after_the_correction_resumes_the_task(sandbox, app, done):
    corrected = []

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("reserve", done.append, "reserve")
        ctx.step("pay", done.append if corrected else "ch_1", "pay")

    handle = job.spawn()
    sandbox.drain()
    assert failure_of(handle)[1].startswith('ctx.step("pay"')
    corrected.append(True)
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (handle.status(), done) == ("completed", ["reserve", "pay"])


@both_kinds
def test_an_option_among_the_arguments_says_what_to_write(sandbox, app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("pay", lambda amount: amount, amount=5, attempts=3)

    handle = job.spawn()
    sandbox.drain()
    assert "write Step('pay', attempts=...) in place of the step's name" in failure_of(handle)[0]


def test_a_function_may_take_arguments_with_the_names_of_options(sandbox, app):
    def plain():
        raise GiveUp("the decorator does not call it")

    @wraps(plain)
    def decorated(*, attempts):
        return attempts

    @app.task
    def job(ctx: Context) -> list[int]:
        functions = [lambda attempts: attempts, lambda **given: given["attempts"], decorated]
        return [ctx.step(Step(f"call {n}"), fn, attempts=n) for n, fn in enumerate(functions)]

    assert job.spawn().result() == [0, 1, 2]


# --- other habits -----------------------------------------------------------------------------------------------------


def test_the_clock_needs_no_declared_type(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        now, aware = ctx.step("now", datetime.now), ctx.step("aware", datetime.now, UTC)  # noqa: TID251
        done.append((now, aware, ctx.step("today", date.today)))
        ctx.sleep("rest", 60)

    job.spawn()
    sandbox.advance(minutes=2)
    first, replayed = done
    assert first == replayed
    assert list(map(type, replayed)) == [datetime, datetime, date]
