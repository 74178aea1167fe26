"""How an execution ends, and whether its task then fails, asks or undoes its steps."""

import asyncio
import json
from contextvars import copy_context
from itertools import product

import pytest

from dura import AsyncContext, Context, GiveUp
from dura.app.execution.lifecycle import StopKind
from dura.app.replay.replay import Stop
from dura.errors import Unfit
from dura.store.claim_state.held_claim import claim_of, current
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

ENDS = {
    StopKind.WRITTEN: lambda end, why: end.lifecycle.stop(),
    StopKind.RESUME: lambda end, why: end.lifecycle.pause(),
    StopKind.DEFER: lambda end, why: end.lifecycle.leave_to_others(Unfit(why)),
    StopKind.RETRY: lambda end, why: end.failures.fail_attempt(OSError(why), attempts=5),
    StopKind.FAIL: lambda end, why: end.failures.fail_for_good(OSError(why)),
}


def execute(app, ending, *, asks=True):
    """Let `ending` end an execution of a paid order. Returns its settlement, whether it is deferred, and the hooks' error."""
    ends = []

    @app.task(name="order", ask_before_undo=asks, deadline="1h")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        ends.append(current.get().run)
        ending(ends[0])
        raise Stop

    order.spawn()
    claim = claim_of(app.engine.database, app.engine.claim_task(worker_id="worker"))
    variables = copy_context()
    variables.run(current.set, claim)
    settlement = variables.run(app.handlers()["order"], app.engine, claim.task)
    [(unfit,)] = rows(app.engine.db_path, "SELECT unfit FROM runs")
    return settlement, bool(unfit), ends[0].failures.error


@pytest.mark.parametrize("facts", list(product([False, True], repeat=3)), ids=str)
def test_three_facts_decide_whether_a_task_fails_asks_or_undoes(app, facts):
    owes, on_purpose, may_ask = facts
    settlement, _, _ = execute(
        app,
        lambda run: run.failures.fail_for_good(OSError(), undone=not owes, on_purpose=on_purpose),
        asks=may_ask,
    )
    assert settlement.undone == (not owes)
    assert settlement.asks == (facts == (True, False, True))


@pytest.mark.parametrize("second", StopKind)
@pytest.mark.parametrize("first", StopKind)
def test_the_first_end_counts(app, caplog, first, second):
    settlement, is_deferred, error = execute(
        app, lambda end: (ENDS[first](end, "the first"), ENDS[second](end, "the second"))
    )
    assert is_deferred == (first is StopKind.DEFER)
    assert (error and str(error)) == ("the first" if first is StopKind.FAIL else None)
    assert "the second" not in caplog.text
    if first in (StopKind.RETRY, StopKind.FAIL):
        assert json.loads(settlement.reason)["message"] == "the first"
        assert (settlement.retryable, settlement.asks) == (first is StopKind.RETRY, True)
    elif first is StopKind.RESUME:
        assert settlement.interrupted
    else:
        assert settlement is None


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("way", StopKind)
def test_the_deadline_wins_over_any_other_end(app, way, is_first):
    calls = [lambda end: ENDS[way](end, "another end"), lambda end: end.failures.fail_late(in_step=True)]
    settlement, is_deferred, error = execute(
        app, lambda end: [call(end) for call in (calls[::-1] if is_first else calls)]
    )
    assert not is_deferred
    assert json.loads(settlement.reason)["type"] == type(error).__name__ == "DeadlineExceeded"
    assert (settlement.retryable, settlement.asks, settlement.undone) == (False, False, False)


@both_kinds
@pytest.mark.parametrize("on_purpose", [True, False])
def test_in_the_last_of_max_attempts_a_timeout_refunds_and_an_accident_asks(
    app, sandbox, done, kind, on_purpose
):
    @task_of(app, kind, name="order", ask_before_undo=True, attempts=5)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        if on_purpose:
            await ctx.wait_for_event("confirmed", timeout=60)
        raise OSError

    task_id = app.engine.spawn_task(name="order", params={}, max_attempts=1).task_id
    sandbox.advance(hours=1)
    assert (done, len(app.engine.open_questions(task_id))) == ((["refund"], 0) if on_purpose else ([], 1))


def test_an_async_task_records_its_undo_steps_when_its_pool_stops(real, path, done, monkeypatch):
    monkeypatch.setattr("dura.workers.aio.async_runs._CANCEL_SECONDS", 120)  # For a slow machine.

    @real.task
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", str)
        ctx.on_failure("refund", str)
        done.append("registered")
        await asyncio.Event().wait()

    handle = order.spawn()
    with real.workers(1, grace=0):
        wait_until(lambda: done)
        assert "refund" not in str(rows(path, "SELECT step_name FROM dura_calls"))
    wait_until(lambda: handle.status() == "pending")
    assert "refund" in str(rows(path, "SELECT step_name FROM dura_calls"))


@both_kinds
@pytest.mark.parametrize(
    ("place", "error", "asks", "is_reported"),
    [
        ("between", ValueError, True, True),
        ("between", ValueError, False, True),
        ("between", GiveUp, False, False),
        ("before", ValueError, False, False),
        ("after", ValueError, False, False),
    ],
)
def test_a_raise_by_accident_between_a_step_and_its_undo_step_is_reported(
    app, sandbox, done, caplog, kind, place, error, asks, is_reported
):
    def check(here):
        if here == place:
            raise error("no rate")

    @task_of(app, kind, attempts=1, ask_before_undo=asks)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        check("before")
        await ctx.step("charge", str)
        check("between")
        ctx.on_failure("refund", done.append, "refund")
        check("after")

    handle = order.spawn()
    sandbox.drain()
    if asks:
        app.answer(handle, "fail")
        sandbox.drain()
    assert (handle.status(), done) == ("failed", ["refund"] * (place == "after") + ["release"])
    assert ("may have missed an undo step" in caplog.text) == is_reported
