"""Requeueing a task repeats what ended it, but no failure that its function has handled."""

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, Step, StepFailed
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.core


def test_a_step_whose_failure_was_dealt_with_is_not_repeated(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    broken = [True]

    @app.task
    def trip(ctx: Context) -> str:
        ctx.step("flight", done.append, "flight")
        try:
            ctx.step(Step("hotel", attempts=1), book, "hotel")
        except StepFailed:
            ctx.step("no flight", done.append, "no flight")
            ctx.step(Step("mail", attempts=1), book, "mail")
            return "stayed at home"
        return "travelled"

    def book(what: str) -> None:
        if broken:
            raise ConnectionError("away")
        done.append(what)

    handle = trip.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    broken.clear()
    app.engine.requeue_task(handle.task_id)
    assert handle.result() == "stayed at home"
    assert done == ["flight", "no flight", "mail"]


def test_a_task_that_failed_with_another_one_waits_for_it_again(app: Dura, sandbox: Sandbox) -> None:
    broken = [True]

    @app.task
    def part() -> str:
        if broken:
            raise GiveUp("broken")
        return "part"

    @app.task
    def whole(ctx: Context) -> str:
        return part.options(key="part").spawn().result()

    handle = whole.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    broken.clear()
    app.engine.requeue_task(part.options(key="part").spawn().task_id)
    app.engine.requeue_task(handle.task_id)
    assert handle.result() == "part"


def test_a_task_that_failed_since_nobody_answered_asks_again(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def order(ctx: Context) -> bool:
        try:
            return ctx.ask("ship", "Ship it?", timeout=60)
        except EventTimeout:
            raise GiveUp("nobody answered") from None

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "failed"
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    app.answer(handle, True)
    assert handle.result() is True


def test_a_task_that_begins_from_scratch_spawns_others_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def part() -> None:
        done.append("part")

    @app.task
    def whole(ctx: Context) -> None:
        part.spawn().result()
        if len(done) < 3:
            raise GiveUp("too few")

    handle = whole.spawn()
    for _ in range(2):
        sandbox.drain()
        app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    assert handle.result() is None
    assert done == ["part"] * 3


@both_kinds
@pytest.mark.parametrize("end", ["cancelled", "failed"])
def test_a_task_that_had_nothing_to_undo_keeps_its_steps_after_a_cancellation_or_deadline(
    sandbox, app, done, kind, end
):
    @task_of(app, kind, deadline=60)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", done.append, "charge")
        await ctx.wait_for_event("packed")

    handle = order.spawn()
    sandbox.drain()
    if end == "cancelled":
        handle.cancel()
    sandbox.advance(hours=1)
    assert handle.status() == end
    assert not app.engine.requeue_task(handle.task_id).created
    app.emit("packed")
    assert (handle.result(), done) == (None, ["charge"])


def refuse() -> None:
    raise GiveUp("refused")


def cancel_at_once(app, sandbox, handle, **options):
    """Requeue a task, and cancel it before it has run again. Returns how it ends."""
    app.engine.requeue_task(handle.task_id, allow="*", **options)
    handle.cancel()
    sandbox.advance(hours=1)
    return handle.status()


@both_kinds
@pytest.mark.parametrize("in_except", [True, False])
def test_a_requeued_task_can_be_cancelled_before_the_step_whose_failure_it_had_handled(
    app, sandbox, done, kind, in_except
):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("reserve", done.append, "reserve")
        try:
            await ctx.step("charge", refuse)
        except StepFailed as error:
            if in_except:
                await ctx.step("apologise", done.append, "apologise")
            failure = error
        else:
            done.append("went on")
            return
        if not in_except:
            await ctx.step("apologise", done.append, "apologise")
        raise failure

    handle = order.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    assert [cancel_at_once(app, sandbox, handle) for _ in range(2)] == ["cancelled", "cancelled"]
    assert done == ["reserve", "apologise"]


@both_kinds
def test_a_task_that_went_back_to_a_step_which_failed_twice_can_be_cancelled(app, sandbox, done, kind):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.step("charge", refuse)
        except StepFailed:
            await ctx.step("apologise", done.append, "apologise")
            raise

    handle = order.spawn()
    sandbox.drain()
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.drain()
    assert cancel_at_once(app, sandbox, handle, from_step="charge") == "cancelled"
    assert done == ["apologise"]


@both_kinds
def test_a_requeued_task_undoes_what_it_registers_past_the_old_failure(app, sandbox, done, kind):
    charges = [refuse]

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.step("charge", lambda: charges[0]())
        except StepFailed:
            await ctx.step("apologise", done.append, "apologise")
            raise
        ctx.on_failure("refund", done.append, "refund")
        await ctx.wait_for_event("packed")

    handle = order.spawn()
    sandbox.drain()
    charges[0] = lambda: done.append("charge")
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["apologise", "charge", "refund"])
