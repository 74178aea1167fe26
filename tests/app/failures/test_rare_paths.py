"""Orders of events that few programs meet, in which a slip would cost an effect or an undo step."""

import asyncio
from contextlib import closing, suppress
from contextvars import Context as Variables

import pytest

from app.stored import stored
from dura import AsyncContext, Context, Dura, EventTimeout, RetryStrategy, Step, StepFailed, process_task
from dura.app.execution.steps import abandoned_calls
from dura.base.store_address import is_server
from dura.errors import StoreBusy
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import own_connection


def connection_to(app):
    return own_connection(app.engine.db_path if is_server(app.engine.db_path) else ":memory:")


def cancel(app, ctx):
    """Cancel the calling task, as an operator would."""
    Variables().run(app.engine.cancel_task, ctx.task_id)


@both_kinds
def test_an_irreversible_step_whose_expected_error_is_retried_may_have_had_its_effect(
    app, sandbox, done, kind
):
    def ship():
        raise EventTimeout("the carrier has not confirmed")

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step(Step("ship", irreversible=True), ship)

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (done, len(app.engine.open_questions(handle.task_id))) == ([], 1)


def test_a_cancelled_task_with_undo_steps_spawns_nothing_on_the_applications_connection(app, sandbox, done):
    parcel = app.task(lambda: done.append("parcel"), name="parcel")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ctx.step("charge", str)
        if not done:
            done.append("cancelled")
            cancel(app, ctx)
            with closing(connection_to(app)) as connection:
                try:
                    app.using(connection).spawn(parcel)
                finally:
                    connection.commit()

    handle = order.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["cancelled", "refund"])
    assert stored(app, "SELECT task_name FROM tasks") == [("order",)]


def test_a_spawn_belongs_to_the_connection_that_it_names_even_inside_another_transaction(
    app, sandbox, server, done
):
    if server is None:
        pytest.skip("a file has one writer at a time")
    parcel = app.task(lambda: done.append("parcel"), name="parcel")

    def prepare():
        with app.transaction(), closing(connection_to(app)) as connection:
            app.using(connection).spawn(parcel)
            connection.rollback()

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("prepare", prepare)

    handle = order.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("completed", [])


def test_a_write_that_a_cancellation_has_skipped_is_made_by_the_last_replay(app, sandbox, done):
    @app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", str)
        try:
            if not done:
                done.append("cancelled")
                cancel(app, ctx)
            ctx.sleep("packing", "1h")
        finally:
            app.emit("left")

    handle = order.spawn()
    sandbox.drain()
    assert handle.status() == "cancelled"
    assert ("left",) in stored(app, "SELECT event_name FROM events")


def test_an_async_replay_for_undo_steps_passes_a_spawn_whose_arguments_have_changed(app, sandbox, done):
    parcel = app.task(lambda size: None, name="parcel")
    sizes = ["small"]

    @app.task
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await parcel.aspawn(sizes[-1])
        if len(sizes) > 1:
            ctx.on_failure("recall", done.append, "recall")
        await ctx.sleep("packing", "1h")

    handle = order.spawn()
    sandbox.drain()
    sizes.append("large")
    handle.cancel()
    sandbox.drain()
    assert done == ["recall", "refund"]


def test_a_replay_gets_an_attribute_of_an_exception_that_is_none(app, sandbox, done):
    def charge():
        error = OSError("declined")
        error.receipt = None
        raise error

    @app.task
    def order(ctx: Context) -> None:
        try:
            ctx.step(Step("charge", attempts=1), charge)
        except StepFailed as failure:
            done.append(failure.__cause__.receipt is None)
        ctx.sleep("packing", "1m")

    order.spawn()
    sandbox.advance(hours=1)
    assert done == [True, True]


def test_a_wait_that_the_function_has_cancelled_is_stored_before_its_next_step(app, sandbox):
    @app.task
    async def order(ctx: AsyncContext) -> None:
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await ctx.wait_for_event("confirmed")
        asyncio.current_task().uncancel()
        await ctx.step("ship", str)

    handle = order.spawn()
    sandbox.drain()
    assert handle.status() == "completed"
    assert stored(app, "SELECT checkpoint_name FROM checkpoints ORDER BY rowid") == [
        ("confirmed",),
        ("ship",),
    ]


def test_a_step_is_retried_while_another_one_is_still_executing(path, done):
    app = Dura(path)

    @app.task
    async def order(ctx: AsyncContext) -> None:
        charged = asyncio.Event()

        async def charge():
            done.append("charge")
            if len(done) == 1:
                raise OSError("the gateway is down")
            charged.set()

        async def pack():
            await charged.wait()

        soon = RetryStrategy(kind="fixed", base_seconds=0.05)
        await asyncio.gather(ctx.step(Step("charge", retry=soon), charge), ctx.step("pack", pack))

    with app.workers(1):
        order.spawn().result(timeout=60)
    assert done == ["charge", "charge"]
    app.engine.close()


def test_the_log_says_if_a_call_that_has_timed_out_could_not_be_recorded(real, caplog, monkeypatch):
    def refuse(*_):
        raise StoreBusy("the store is locked")

    @real.task
    def order(ctx: Context) -> None:
        ctx.step(Step("charge", timeout=0.01, attempts=1), wait_until, lambda: "is locked" in caplog.text)

    monkeypatch.setattr(abandoned_calls.step_attempts, "abandon", refuse)
    handle = order.spawn()
    with real.workers(1):
        wait_until(lambda: handle.status() == "failed")
    assert "cannot record whether step 'charge'" in caplog.text


def test_a_task_that_a_step_executes_is_not_inside_that_step(real, done):
    @real.task(queue="inner")
    def inner(ctx: Context) -> None:
        done.append(ctx.current_step)

    def work(queue):
        claimed = real.engine.claim_task(worker_id=queue, queue=queue)
        process_task(real.engine, handlers=real.handlers(), task=claimed)

    @real.task(queue="outer")
    def outer(ctx: Context) -> None:
        ctx.step("work", work, "inner")

    inner.spawn(), outer.spawn()
    work("outer")
    assert done == [None]
