"""An order is never both refunded and shipped."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, RetryStrategy, Step, StepFailed
from dura.actions.action import Target
from dura.actions.requeue import Requeue
from dura.actions.task_actions import SetResult
from dura.monitor.describe_preview import phrases

EVERY_10_MINUTES = RetryStrategy(kind="fixed", base_seconds=600, jitter_factor=0)


def unreachable() -> None:
    raise ConnectionRefusedError


def reopening(app, handle, request, **options):
    """What the plan of a request says of waits, and whether that is a warning."""
    plan = request(target=Target(task_id=handle.task_id), **options).plan(app.engine.database)
    return [each for each in phrases(plan.task, app.engine.now()) if "wait again" in each.text]


async def wait_for_stock(ctx, timeout):
    if timeout == "asyncio":
        await asyncio.wait_for(ctx.wait_for_event("stock"), 30)
    else:
        await ctx.wait_for_event("stock", timeout=30)


def failed_before_the_stock_came(app, sandbox, order):
    handle = order.spawn()
    sandbox.advance("2h")
    assert handle.status() == "failed"
    app.emit("stock")
    return handle


@pytest.mark.parametrize("timeout", ["dura", "asyncio"])
@pytest.mark.parametrize("end", ["raised", "wrapped", "deadline"])
def test_a_refund_by_hand_keeps_the_timeout_that_led_to_it(app, sandbox, done, end, timeout):
    refund = Step("refund", attempts=99 if end == "deadline" else 1, retry=EVERY_10_MINUTES)

    @app.task(deadline="1h")
    async def order(ctx: AsyncContext):
        with suppress(EventTimeout, TimeoutError):
            await wait_for_stock(ctx, timeout)
            await ctx.step("ship", done.append, "ship")
            return
        try:
            await ctx.step(refund, unreachable)
        except StepFailed as error:
            if end == "wrapped":
                raise GiveUp("no refund") from error
            raise
        await ctx.step("apologise", done.append, "apologise")

    handle = failed_before_the_stock_came(app, sandbox, order)
    assert reopening(app, handle, Requeue) == []
    assert reopening(app, handle, SetResult, step="refund", value=None) == []
    app.engine.set_step_result(handle.task_id, "refund", None)
    handle.result()
    assert done == ["apologise"]


@pytest.mark.parametrize("then", ["step", "wait", "socket"])
def test_the_requeue_of_a_later_failure_keeps_that_timeout_too(app, sandbox, then):
    @app.task(attempts=1)
    def order(ctx: Context):
        try:
            ctx.wait_for_event("stock", timeout=30)
        except EventTimeout:
            ctx.step("refund", unreachable)
        if then == "socket":
            raise TimeoutError
        ctx.step("mail", unreachable) if then == "step" else ctx.wait_for_event("thanks", timeout=30)

    handle = failed_before_the_stock_came(app, sandbox, order)
    app.engine.set_step_result(handle.task_id, "refund", None)
    sandbox.advance("1h")
    app.engine.requeue_task(handle.task_id)
    sandbox.advance("1h")
    assert handle.status() == "failed"


@pytest.mark.parametrize("timeout", ["dura", "asyncio"])
def test_a_task_that_fails_with_the_kept_timeout_finishes_after_a_requeue_that_warns(app, sandbox, timeout):
    @app.task
    async def order(ctx: AsyncContext):
        try:
            await wait_for_stock(ctx, timeout)
        finally:
            await ctx.step("charge", unreachable)

    handle = failed_before_the_stock_came(app, sandbox, order)
    app.engine.set_step_result(handle.task_id, "charge", None)
    sandbox.advance("1h")
    warning = "will wait again for 'stock', which had timed out before step 'charge' finished"
    assert reopening(app, handle, Requeue) == [(warning, True)]
    app.engine.requeue_task(handle.task_id, allow="*")
    assert handle.result() is None


def test_a_result_by_hand_names_and_reopens_a_wait_that_timed_out_beside_its_step(app, sandbox):
    @app.task
    async def order(ctx: AsyncContext):
        stock = asyncio.create_task(wait_for_stock(ctx, "dura"))
        stock.add_done_callback(lambda _: stock.cancelled() or stock.exception())  # Or asyncio logs it later.
        await ctx.step("charge", unreachable)
        await stock

    handle = failed_before_the_stock_came(app, sandbox, order)
    [sentence] = reopening(app, handle, SetResult, step="charge", value=None)
    assert sentence.is_warning
    app.engine.set_step_result(handle.task_id, "charge", None)
    assert handle.result() is None


@pytest.fixture
def shop(sandbox):
    return Dura("shop.db")


def place_order(shop, child, done, **options):
    @shop.task(**options)
    def order(ctx: Context):
        ctx.on_failure("refund", done.append, "refund")
        child.spawn().result()

    return order.spawn()


@pytest.mark.parametrize("has_exit", [False, True])
@pytest.mark.parametrize("end", ["timeout", "deadline", "own error", "cancellation"])
def test_the_shipment_of_a_failed_warehouse_is_cancelled(shop, sandbox, done, end, has_exit):
    @shop.task
    def shipment(ctx: Context):
        ctx.step(Step("ship", irreversible=True), done.append, "ship")

    @shop.task(deadline="10m" if end == "deadline" else None)
    def warehouse(ctx: Context):
        with ctx.on_exit("close", int) if has_exit else nullcontext():
            with suppress(EventTimeout) if end == "own error" else nullcontext():
                shipment.options(delay="2h").spawn().result("1h")
            raise GiveUp("too slow")

    handle = place_order(shop, warehouse, done, queue="orders")
    if end == "cancellation":
        sandbox.drain()
        shop.engine.pause_queue("orders")
        sandbox.advance("90m")
        handle.cancel()
        shop.engine.resume_queue("orders")
    sandbox.advance("3h")
    assert done == ["refund"]


def test_a_retrying_child_is_stopped_before_the_question_about_its_step(shop, sandbox, done):
    @shop.task
    def shipment(ctx: Context):
        ctx.step(Step("ship", irreversible=True, attempts=50, retry=EVERY_10_MINUTES), call_carrier)

    def call_carrier():
        done.append("call")
        unreachable()

    handle = place_order(shop, shipment, done, deadline="15m")
    sandbox.advance("1h")
    [asked] = shop.engine.open_questions()
    assert asked.task_id == handle.task_id
    shop.answer(handle, "fail")
    sandbox.advance("1h")
    assert (done, handle.status()) == (["call", "call", "refund"], "failed")


def test_one_answer_decides_for_a_cancelled_child_and_its_waiting_parent(shop, sandbox, done):
    @shop.task
    def shipment(ctx: Context):
        ctx.on_failure("restock", done.append, "restock")
        ctx.step(Step("ship", irreversible=True), unreachable)

    handle = place_order(shop, shipment, done)
    sandbox.advance("30m")
    handle.cancel()
    sandbox.advance("1m")
    [asked] = shop.engine.open_questions()
    shop.answer(asked.task_id, "fail")
    sandbox.advance("1m")
    assert (done, handle.status()) == (["restock", "refund"], "cancelled")
