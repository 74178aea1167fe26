"""A bank books a charge even if its caller has gone, so the refund of an async order must not overtake it."""

import asyncio
import threading

import pytest

from dura import AsyncContext
from dura.app.execution.aio import call_runner
from dura.app.execution.aio.call_runner import Work
from dura.app.execution.aio.driver import AsyncRun
from support.processes.waiting import wait_until
from support.stores.pools import hurry

pytestmark = pytest.mark.borrowed


@pytest.fixture
def stop_order(real, clock, monkeypatch, done):
    """Stop an order during its charge, and return its final state. The bank replies only after the stop."""
    hurry(monkeypatch)
    arrived, was_told = threading.Event(), asyncio.Event()
    stop_steps, expire = Work.stop_steps, AsyncRun._expire

    async def stop_and_tell(work):
        await stop_steps(work)
        was_told.set()

    monkeypatch.setattr(Work, "stop_steps", stop_and_tell)
    monkeypatch.setattr(AsyncRun, "_expire", lambda run: expire(run) or was_told.set())

    def stop(how, *, grace=3600, replies=True, passes_key=True):
        monkeypatch.setattr(call_runner, "ABANDONED_SECONDS", grace)

        async def charge():
            arrived.set()
            try:
                await (was_told if replies else asyncio.Event()).wait()
            except asyncio.CancelledError:
                done.append("interrupted")
                raise
            done.append("charge")

        @real.task(deadline=10 if how == "deadline" else None)
        async def order(ctx: AsyncContext) -> None:
            payment = ctx.step_key("charge") if passes_key else "o1"
            ctx.on_failure("refund", lambda _: done.append("refund"), payment)
            await ctx.step("charge", charge)
            await ctx.step("ship", done.append, "ship")

        with real.workers(1):
            handle = order.spawn()
            wait_until(arrived.is_set)
            if how == "deadline":
                clock.advance(11)
            else:
                real.engine.cancel_task(handle.task_id, undo=how == "cancel")
            wait_until(lambda: done and handle.status() in ("cancelled", "failed"))
        return handle.status()

    return stop


both_ends = pytest.mark.parametrize(("how", "state"), [("cancel", "cancelled"), ("deadline", "failed")])


@both_ends
def test_the_refund_comes_after_the_charge(stop_order, done, how, state):
    assert (stop_order(how), done) == (state, ["charge", "refund"])


@both_ends
def test_a_charge_that_hangs_is_interrupted_in_the_end(stop_order, done, how, state):
    assert (stop_order(how, grace=0.01, replies=False), done) == (state, ["interrupted", "refund"])


@both_ends
def test_a_step_whose_key_no_undo_step_gets_is_interrupted_at_once(stop_order, done, how, state):
    assert (stop_order(how, replies=False, passes_key=False), done) == (state, ["interrupted", "refund"])


def test_a_cancellation_without_undo_does_not_wait_for_the_charge(stop_order, done):
    assert (stop_order("no undo", replies=False), done) == ("cancelled", ["interrupted"])
